//! Charts as an SVG file that needs no page.

use std::fmt::Write;

use super::chart::{LineChart, Size};
use super::page::STYLE;

/// The height that each chart gets, with a margin.
const CHART_HEIGHT: usize = 430;

/// Draws `charts` one below the other, with the style sheet for their colours.
pub(crate) fn standalone_picture(charts: &[LineChart]) -> String {
    let (width, height) = (Size::Wide.width(), charts.len() * CHART_HEIGHT);
    let mut out = format!(
        "<svg viewBox=\"0 0 {width} {height}\" xmlns=\"http://www.w3.org/2000/svg\">\n\
         <style>{STYLE} svg {{ background: var(--paper); }} svg svg {{ height: {CHART_HEIGHT}px; }}</style>\n"
    );
    for (number, chart) in charts.iter().enumerate() {
        let placed = format!("<svg y=\"{}\" height=\"{CHART_HEIGHT}\"", number * CHART_HEIGHT);
        let _ = write!(out, "{}", chart.render(Size::Wide).replacen("<svg", &placed, 1));
    }
    out + "</svg>\n"
}
