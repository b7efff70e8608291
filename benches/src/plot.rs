//! The chart of a section: its first metric, with a dot for each round and a bar at the value of the table.

use std::error::Error;
use std::ops::Range;
use std::path::Path;

use anyhow::{Result, anyhow};
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::contenders::{OURS, Retry, is_ours};
use crate::rounds::{Section, Statistic};
use crate::stats::number;

const WIDTH: u32 = 900;
const FONT: &str = "sans-serif";

/// The colours and their meanings. They can be told apart without seeing red and green.
const KINDS: [(RGBColor, &str); 4] = [
    (RGBColor(213, 94, 0), "redis_lock (this project)"),
    (RGBColor(0, 114, 178), "others, default retry interval"),
    (RGBColor(0, 158, 115), "others, short retry interval"),
    (RGBColor(0, 114, 178), "others"),
];

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Draws the chart, unless no value can be shown.
pub(crate) fn draw(path: &Path, section: &Section) -> Result<()> {
    let values = section.rows.iter().flat_map(|row| row.column(0));
    let shown: Vec<f64> = values.filter(|value| value.is_finite() && *value > 0.0).collect();
    let (Some(least), Some(most)) =
        (shown.iter().copied().reduce(f64::min), shown.iter().copied().reduce(f64::max))
    else {
        return Ok(());
    };
    let range = least / 1.5..most * 1.5;
    chart(path, section, range).map_err(|error| anyhow!("cannot draw {}: {error}", path.display()))
}

fn chart(path: &Path, section: &Section, range: Range<f64>) -> Result<(), Box<dyn Error>> {
    let rows = section.rows.len();
    let root = SVGBackend::new(path, (WIDTH, 160 + 28 * u32::try_from(rows)?)).into_drawing_area();
    root.fill(&WHITE)?;
    let (top, area) = root.split_vertically(90);
    draw_title_and_legend(&top, section)?;
    let mut chart = ChartBuilder::on(&area)
        .margin(10)
        .margin_right(90)
        .x_label_area_size(48)
        .y_label_area_size(360)
        .build_cartesian_2d(range.clone().log_scale(), (0..rows.max(2) - 1).into_segmented())?;
    // The first row is on top.
    let position = |row: usize| rows - 1 - row;
    let metric = &section.metrics[0];
    chart
        .configure_mesh()
        .disable_y_mesh()
        .light_line_style(BLACK.mix(0.05))
        .label_style((FONT, 16))
        .axis_desc_style((FONT, 17))
        .x_desc(format!("{}, logarithmic scale", metric.label()))
        .x_label_formatter(&|value| format!("{}", (value * 1e6).round() / 1e6))
        .x_labels(8)
        .y_desc("lock")
        .y_labels(rows + 1)
        .y_label_formatter(&|segment| match segment {
            SegmentValue::CenterOf(at) if *at < rows => section.rows[position(*at)].name.clone(),
            _ => String::new(),
        })
        .draw()?;
    let opacity = if metric.statistic == Statistic::Trials { 0.15 } else { 0.5 };
    for (index, row) in section.rows.iter().enumerate() {
        let (color, _) = KINDS[kind(&row.name)];
        let at = |value| (value, SegmentValue::CenterOf(position(index)));
        let dots = row.column(0).into_iter().filter(|value| range.contains(value));
        chart.draw_series(dots.map(|it| Circle::new(at(it), 3, color.mix(opacity).filled())))?;
        let value = section.value(row, 0);
        if range.contains(&value) {
            let bar = Rectangle::new([(-1, -10), (2, 10)], BLACK.filled());
            chart.draw_series([EmptyElement::at(at(value)) + bar])?;
        }
        // In the margin, where no dot can hide it.
        let (x, y) = chart.backend_coord(&at(range.end));
        let text = format!("{} {}", number(value), metric.unit);
        root.draw(&Text::new(text, (x + 10, y), left_aligned(16).color(&color)))?;
    }
    root.present()?;
    Ok(())
}

fn draw_title_and_legend(area: &Area<'_>, section: &Section) -> Result<(), Box<dyn Error>> {
    let metric = &section.metrics[0];
    let better = if metric.more_is_better { "more" } else { "less" };
    let title = format!("{OURS}: {} ({better} is better)", section.title);
    area.draw(&Text::new(title, (20, 22), left_aligned(24)))?;
    let mut x = 20;
    for (index, (color, meaning)) in KINDS.into_iter().enumerate() {
        if section.rows.iter().any(|row| kind(&row.name) == index) {
            area.draw(&Circle::new((x + 5, 55), 5, color.filled()))?;
            area.draw(&Text::new(meaning, (x + 16, 55), left_aligned(16)))?;
            x += 40 + 7 * i32::try_from(meaning.len())?; // SVG has no way to measure text
        }
    }
    let marks = match metric.statistic {
        Statistic::Trials => "A dot is one trial. The bar and the number are the median.",
        Statistic::Median => "A dot is one round. The bar and the number are the median.",
        Statistic::Mean => "A dot is one round. The bar and the number are the mean.",
        Statistic::Greatest => "A dot is one round. The bar and the number are the greatest value.",
    };
    Ok(area.draw(&Text::new(marks, (20, 78), left_aligned(16)))?)
}

/// Returns the index in [`KINDS`].
fn kind(row: &str) -> usize {
    match Retry::of(row) {
        _ if is_ours(row) => 0,
        Some(Retry::Default) => 1,
        Some(Retry::Short) => 2,
        None => 3,
    }
}

fn left_aligned(size: u32) -> TextStyle<'static> {
    TextStyle::from((FONT, size)).pos(Pos::new(HPos::Left, VPos::Center))
}
