//! The guide in `docs`, and all other Markdown files, are up to date.

mod pages;
mod symptoms;

use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}
