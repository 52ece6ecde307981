//! The project agrees with itself: imports point down, and the pages match the code.

mod guarantees;
mod layering;
mod library;
mod markdown_links;
mod pages;
mod spec_coverage;
mod walks;
