//! Draws SVG plots.

use plotters::coord::Shift;
use plotters::prelude::*;

use super::Outcome;

const WIDTH: u32 = 760;
/// The height of the legend above a chart of dots.
const LEGEND_HEIGHT: u32 = 32;
const FONT: (&str, u32) = ("sans-serif", 16);
/// Okabe and Ito's palette, which colour-blind readers can distinguish.
const COLORS: [RGBColor; 5] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
];

/// A name for the legend, and points.
pub(super) type Series = (String, Vec<(f64, f64)>);

/// One chart of lines.
pub(super) struct Panel {
    pub(super) title: String,
    pub(super) series: Vec<Series>,
}

/// The dots of one colour. A dot's y is the position of its row.
pub(super) struct Dots {
    pub(super) name: String,
    pub(super) points: Vec<(f64, f64)>,
}

impl Dots {
    pub(super) fn new(name: String) -> Self {
        Self { name, points: Vec::new() }
    }
}

fn maximum(series: &[Series], coordinate: fn(&(f64, f64)) -> f64) -> f64 {
    series.iter().flat_map(|(_, points)| points).map(coordinate).fold(0.0, f64::max)
}

/// Draws panels below each other, with the same range of x.
pub(super) fn lines(panels: &[Panel], x_label: &str, y_label: &str) -> Outcome<String> {
    let mut svg = String::new();
    let root = SVGBackend::with_string(&mut svg, (WIDTH, 300 * panels.len() as u32)).into_drawing_area();
    root.fill(&WHITE)?;
    let x_max = panels.iter().map(|panel| maximum(&panel.series, |point| point.0)).fold(0.0, f64::max);
    for (area, Panel { title, series }) in root.split_evenly((panels.len(), 1)).iter().zip(panels) {
        let mut builder = ChartBuilder::on(area);
        builder.caption(title, FONT).margin(12).margin_right(24).x_label_area_size(40).y_label_area_size(70);
        let y_max = maximum(series, |point| point.1);
        let mut chart = builder.build_cartesian_2d(0.0..x_max, 0.0..y_max * 1.03)?;
        let whole = |value: &f64| format!("{value:.0}");
        let mut mesh = chart.configure_mesh();
        mesh.max_light_lines(0).label_style(FONT).x_desc(x_label).y_desc(y_label).y_labels(6);
        mesh.x_label_formatter(&whole).y_label_formatter(&whole).draw()?;
        for ((name, points), color) in series.iter().zip(COLORS) {
            let (style, line) = (color.stroke_width(2), points.iter().copied());
            let legend = move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style);
            chart.draw_series(LineSeries::new(line, style))?.label(name).legend(legend);
        }
        // The lines rise, so the lower right corner is free unless a line ends there.
        let ends_low = series.iter().filter_map(|(_, points)| points.last()).any(|end| end.1 < y_max / 2.0);
        let mut legend = chart.configure_series_labels();
        legend
            .position(if ends_low { SeriesLabelPosition::UpperLeft } else { SeriesLabelPosition::LowerRight })
            .label_font(FONT)
            .background_style(WHITE)
            .border_style(BLACK)
            .draw()?;
    }
    drop(root);
    Ok(svg)
}

/// Draws points in named rows, on a logarithmic axis. A series has the colour of its position, even after an empty series.
pub(super) fn dots(rows: &[String], series: &[Dots], x_label: &str) -> Outcome<String> {
    let mut svg = String::new();
    let height = LEGEND_HEIGHT + 68 + 44 * rows.len() as u32;
    let root = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
    root.fill(&WHITE)?;
    let (legend, area) = root.split_vertically(LEGEND_HEIGHT);
    let xs = || series.iter().flat_map(|dots| &dots.points).map(|point| point.0);
    let (left, right) = (xs().fold(f64::MAX, f64::min) / 1.5, xs().fold(0.0, f64::max) * 1.5);
    // The rows run from top to bottom.
    let top = rows.len() as f64 - 1.0;
    let mut builder = ChartBuilder::on(&area);
    builder.margin(12).x_label_area_size(44).y_label_area_size(230);
    let mut chart = builder.build_cartesian_2d((left..right).log_scale(), -0.5..top + 0.5)?;
    let row_name = |y: &f64| {
        rows.get((top - y) as usize).filter(|_| y.fract() == 0.0 && *y <= top).cloned().unwrap_or_default()
    };
    let mut mesh = chart.configure_mesh();
    mesh.max_light_lines(0)
        .disable_y_mesh()
        .label_style(FONT)
        .x_desc(x_label)
        .y_labels(rows.len() + 1)
        .y_label_formatter(&row_name);
    mesh.x_label_formatter(&|value| format!("{}", (value * 1000.0).round() / 1000.0)).draw()?;
    // The series of a row lie above each other, so lines separate the rows instead of running through them.
    let borders = (0..rows.len()).map(|row| row as f64 + 0.5);
    chart.draw_series(borders.map(|y| PathElement::new([(left, y), (right, y)], BLACK.mix(0.4))))?;
    let mut shown: Vec<_> = series.iter().zip(COLORS).collect();
    shown.retain(|(dots, _)| !dots.points.is_empty());
    for (position, (dots, color)) in shown.iter().enumerate() {
        let shift = 0.24 * ((shown.len() - 1) as f64 / 2.0 - position as f64);
        let place = |(x, row): &(f64, f64)| (*x, top - row + shift);
        chart.draw_series(dots.points.iter().map(|at| Circle::new(place(at), 4, color.mix(0.6).filled())))?;
        let key = draw_legend_name(&legend, position, &dots.name)?;
        legend.draw(&Circle::new(key, 4, color.filled()))?;
    }
    drop(chart);
    drop((legend, area, root));
    Ok(svg)
}

/// Writes a name into a legend of one line, and returns the place for its symbol.
fn draw_legend_name(
    legend: &DrawingArea<SVGBackend<'_>, Shift>,
    position: usize,
    name: &str,
) -> Outcome<(i32, i32)> {
    let x = 100 + 160 * position as i32;
    legend.draw(&Text::new(name, (x + 16, 14), FONT))?;
    Ok((x, 20))
}
