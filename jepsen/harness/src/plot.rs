//! Plots quantities against time, in panels that share the time axis and start at zero. Also tells whether a
//! quantity levels off.

use std::fmt::Write;

/// The largest ratio between the [`late_peaks`] of a quantity that levels off.
pub const GROWTH_MAX: f64 = 1.1;

const WIDTH: f64 = 760.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 30.0;
/// The height of a panel, including the space for its title.
const PANEL: f64 = 170.0;
const TITLE: f64 = 40.0;
const BOTTOM: f64 = 40.0;

/// A title, and pairs of seconds and value.
pub type Series = (&'static str, Vec<(f64, f64)>);

/// Renders one panel per series as SVG.
pub fn svg(panels: &[Series], seconds: f64) -> String {
    let height = PANEL * panels.len() as f64 + BOTTOM;
    let end = panels.iter().flat_map(|(_, points)| points).map(|point| point.0).fold(seconds, f64::max);
    let x = |at: f64| LEFT + at / end * (WIDTH - LEFT - RIGHT);
    let text = |x: f64, y: f64, anchor: &str, text: &str| {
        format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>\n")
    };
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"{WIDTH}\" height=\"{height}\" fill=\"white\"/>\n"
    );
    // Writing to a `String` cannot fail.
    for (number, (title, points)) in panels.iter().enumerate() {
        let base = PANEL * (number + 1) as f64;
        let most = points.iter().map(|point| point.1).fold(1.0, f64::max);
        let y = |value: f64| base - value / most * (PANEL - TITLE);
        out += &text(LEFT, y(most) - 10.0, "start", title);
        for value in [0.0, most / 2.0, most] {
            let _ = writeln!(out, "<path d=\"M{LEFT} {:.1}H{:.1}\" stroke=\"#ddd\"/>", y(value), x(end));
            out += &text(LEFT - 6.0, y(value) + 4.0, "end", &format!("{value:.0}"));
        }
        let path: Vec<String> =
            points.iter().map(|(at, value)| format!("{:.1},{:.1}", x(*at), y(*value))).collect();
        let path = path.join(" ");
        let _ = writeln!(
            out,
            "<polyline points=\"{path}\" fill=\"none\" stroke=\"#1f6fb2\" stroke-width=\"2\"/>"
        );
    }
    for sixth in 0..=6 {
        let at = end * f64::from(sixth) / 6.0;
        out += &text(x(at), height - BOTTOM + 20.0, "middle", &format!("{:.1} min", at / 60.0));
    }
    out + "</svg>\n"
}

/// Returns the peaks in the middle third and in the last third of `seconds`.
pub fn late_peaks(points: &[(f64, f64)], seconds: f64) -> [f64; 2] {
    [1, 2].map(|third| {
        let within = points.iter().filter(|(at, _)| ((3.0 * at / seconds) as u32).min(2) == third);
        within.map(|(_, value)| *value).fold(0.0, f64::max)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peaks_exclude_the_first_third_and_include_late_readings() {
        let points = [(0.0, 9.0), (3.0, 4.0), (5.0, 2.0), (6.0, 3.0), (9.5, 5.0)];
        assert_eq!(late_peaks(&points, 9.0), [4.0, 5.0]);
    }
}
