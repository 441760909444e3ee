// Results as a picture: bars of the systems below each other, each figure on a scale of its own.
import { amountText } from "./figure-text.js";
import { type Row, spreadOf } from "./statistics.js";

const WIDTH = 760;
const MARGIN = 24;
const LABEL_WIDTH = 210;
const VALUE_WIDTH = 76;
const BAR_WIDTH = WIDTH - 2 * MARGIN - LABEL_WIDTH - VALUE_WIDTH;
const BAR_HEIGHT = 13;
const BAR_GAP = 3;
const FIGURE_GAP = 12;
const HEAD_HEIGHT = 34;

const NOTE =
  "Higher is better for rates, lower for times and CPU. Bars show medians; lines show ranges.";

const STYLE = `
  text { font: 12px system-ui, sans-serif; fill: #24292f }
  .title { font-size: 17px; font-weight: 600 }
  .work { font-size: 13px; font-weight: 600 }
  .quiet { fill: #57606a }
  .s0 { fill: #0f7b6c } .s1 { fill: #a8b1bb } .s2 { fill: #c98a1b } .s3 { fill: #6e5bb8 }
  .range { stroke: #24292f; stroke-width: 1.2; opacity: 0.65 }
  .paper { fill: #ffffff }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3 } .quiet { fill: #9aa4af } .paper { fill: #0d1117 }
    .s0 { fill: #2fb5a0 } .s1 { fill: #6b7480 } .range { stroke: #e6edf3 }
  }`;

/**
 * An SVG of its own, light or dark as its reader has it. Bars end at the median; a line goes from the least
 * to the most of all rounds.
 */
export function barChart(title: string, systems: readonly string[], rows: readonly Row[]): string {
  const shapes: string[] = [text(MARGIN, MARGIN + 10, title, "title"), ...legend(systems)];
  let y = MARGIN + 20;
  let work = "";
  for (const row of rows) {
    if (row.work !== work) {
      work = row.work;
      y += HEAD_HEIGHT;
      shapes.push(text(MARGIN, y - 10, work, "work"));
    }
    const bars = barsOf(row, systems, y);
    shapes.push(text(MARGIN, y + BAR_HEIGHT - 2, row.figure, "quiet"), ...bars.shapes);
    y += bars.height + FIGURE_GAP;
  }
  shapes.push(text(MARGIN, y + MARGIN, NOTE, "quiet"));
  const height = y + 2 * MARGIN;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${height}" role="img">`,
    `<title>${escaped(title)}</title>`,
    `<style>${STYLE}</style>`,
    `<rect class="paper" width="${WIDTH}" height="${height}" rx="8"/>`,
    ...shapes,
    "</svg>\n",
  ].join("\n");
}

function legend(systems: readonly string[]): string[] {
  const step = 90;
  const left = WIDTH - MARGIN - step * systems.length;
  return systems.flatMap((system, at) => [
    `<rect class="s${at}" x="${left + step * at}" y="${MARGIN}" width="11" height="11" rx="2"/>`,
    text(left + step * at + 16, MARGIN + 10, system, "quiet"),
  ]);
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
  const most = Math.max(...measured.map(({ max }) => max));
  const left = MARGIN + LABEL_WIDTH;
  const scaled = (value: number) => (most > 0 ? (value / most) * BAR_WIDTH : 0).toFixed(1);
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
      text(left + BAR_WIDTH + 8, y + BAR_HEIGHT - 2, amountText(median)),
    ];
  });
  return { shapes, height: measured.length * (BAR_HEIGHT + BAR_GAP) };
}

function text(x: number, y: number, content: string, style = ""): string {
  return `<text x="${x}" y="${y}" class="${style}">${escaped(content)}</text>`;
}

function escaped(content: string): string {
  return content.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
}
