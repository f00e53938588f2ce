//! Charts as SVG text: lines and bars.
//!
//! Each chart is drawn twice, wide and narrow, and the page shows the one that fits, because a
//! scaled-down chart is unreadable on a phone.
//!
//! The charts are drawn by hand, because a plotting crate such as `plotters` would replace only the
//! frame and the ticks. That crate has no quantile axis, lets labels overlap, and writes fixed
//! colours and no tooltips, whereas these charts take their light or dark colours from the page's
//! style sheet.
//!
//! What is absent: knowledge of benchmark results. Charts have only numbers, texts and units.

mod axis;
mod bars;
mod line;
mod svg;

pub use axis::{Axis, Scale, plain};
pub use bars::{Bar, BarChart};
pub use line::{LineChart, Series};
pub use svg::escape;

/// The variant of a chart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// For desktop screens.
    Wide,
    /// For phones.
    Narrow,
}

impl Size {
    /// The width of the chart.
    pub fn width(self) -> f64 {
        match self {
            Size::Wide => 880.0,
            Size::Narrow => 360.0,
        }
    }
}
