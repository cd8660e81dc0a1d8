//! HTML reports and model cards, and the tables that they share with the terminal output.

pub mod content;
pub mod format;
pub mod html;
pub mod table;
