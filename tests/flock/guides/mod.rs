//! The guides of the manual work as printed.

mod first_day;
mod procedures;
mod tasks;
