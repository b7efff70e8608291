//! `GET /guide`: the first page of the guide, to which the shop's page links.

use axum::response::Html;
use pulldown_cmark::{Event, Parser, Tag, TagEnd, html};

/// Renders the page from its Markdown.
pub(crate) fn page() -> Html<String> {
    // The links lead to pages that the shop does not serve, so only their text is kept.
    let events = Parser::new(include_str!("../../docs/guide/first-lock.md")).filter(|event| {
        !matches!(event, Event::Start(Tag::Link { .. }) | Event::End(TagEnd::Link))
    });
    let mut content = String::new();
    html::push_html(&mut content, events);
    Html(include_str!("guide.html").replace("<!-- content -->", &content))
}
