// Draws results as a bar chart, with one bar per system and a separate scale per metric.
import { formatAmount } from "./format.js";
import { type Row, spreadOf } from "./statistics.js";
import { legend, LEGEND_BOTTOM, MARGIN, svgDocument, text, WIDTH } from "./svg.js";

const LABEL_WIDTH = 210;
const VALUE_WIDTH = 76;
const BAR_WIDTH = WIDTH - 2 * MARGIN - LABEL_WIDTH - VALUE_WIDTH;
const BAR_HEIGHT = 13;
const BAR_GAP = 3;
const METRIC_GAP = 12;
const HEADING_HEIGHT = 34;

const NOTE =
  "Higher is better for rates, lower for times and CPU. Bars show medians; lines show ranges.";

/**
 * Returns a standalone SVG that follows the reader's theme. Bars show the median, and lines show the range
 * across rounds.
 */
export function barChart(title: string, systems: readonly string[], rows: readonly Row[]): string {
  const shapes: string[] = legend(systems);
  let y = LEGEND_BOTTOM;
  let workload = "";
  for (const row of rows) {
    if (row.workload !== workload) {
      workload = row.workload;
      y += HEADING_HEIGHT;
      shapes.push(text(MARGIN, y - 10, workload, "work"));
    }
    const bars = barsOf(row, systems, y);
    shapes.push(text(MARGIN, y + BAR_HEIGHT - 2, row.metric, "quiet"), ...bars.shapes);
    y += bars.height + METRIC_GAP;
  }
  shapes.push(text(MARGIN, y + MARGIN, NOTE, "quiet"));
  return svgDocument(title, y + 2 * MARGIN, shapes);
}

function barsOf(
  { samples }: Row,
  systems: readonly string[],
  top: number,
): { readonly shapes: readonly string[]; readonly height: number } {
  const measured = systems.flatMap((system, at) => {
    const values = samples.get(system) ?? [];
    return values.length === 0 ? [] : [{ at, ...spreadOf(values) }];
  });
  const largest = Math.max(...measured.map(({ max }) => max));
  const left = MARGIN + LABEL_WIDTH;
  const scaled = (value: number) => (largest > 0 ? (value / largest) * BAR_WIDTH : 0).toFixed(1);
  const shapes = measured.flatMap(({ at, median, min, max }, line) => {
    const y = top + line * (BAR_HEIGHT + BAR_GAP);
    const size = `width="${scaled(median)}" height="${BAR_HEIGHT}" rx="2"`;
    const [from, to] = [left + Number(scaled(min)), left + Number(scaled(max))];
    const middle = y + BAR_HEIGHT / 2;
    return [
      `<rect class="s${at}" x="${left}" y="${y}" ${size}/>`,
      ...(min === max
        ? []
        : [`<line class="range" x1="${from}" x2="${to}" y1="${middle}" y2="${middle}"/>`]),
      text(left + BAR_WIDTH + 8, y + BAR_HEIGHT - 2, formatAmount(median)),
    ];
  });
  return { shapes, height: measured.length * (BAR_HEIGHT + BAR_GAP) };
}
