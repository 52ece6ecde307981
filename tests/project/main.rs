//! The project agrees with itself: imports point down, and the pages match the code.

mod alarms;
mod generated;
mod guarantees;
mod layering;
mod library;
mod markdown_links;
mod pages;
mod reference;
mod spec_coverage;
mod walks;
