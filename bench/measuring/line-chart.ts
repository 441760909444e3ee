// Draws one line per system as SVG, on a logarithmic x axis and a linear y axis.
import { legend, MARGIN, svgDocument, text, WIDTH } from "./svg.js";

export interface Line {
  readonly name: string;
  /** In ascending order of x, which must be positive. */
  readonly points: readonly { readonly x: number; readonly y: number }[];
}

const HEIGHT = 420;
const PLOT = { left: 76, right: WIDTH - 2 * MARGIN, top: 104, bottom: HEIGHT - 60 } as const;
const Y_INTERVALS = 6;
/** 1, 2, 5, 10, 20, 50 and so on. */
const ROUND_NUMBERS = Array.from({ length: 10 }, (_, power) =>
  [1, 2, 5].map((digit) => digit * 10 ** power),
).flat();

export function lineChart(
  labels: Readonly<Record<"title" | "x" | "y", string>>,
  lines: readonly Line[],
): string {
  const points = lines.flatMap((line) => line.points);
  const minX = ROUND_NUMBERS.findLast((tick) => points.every(({ x }) => tick < x)) ?? 1;
  const maxX = ROUND_NUMBERS.find((tick) => tick > minX && points.every(({ x }) => tick >= x)) ?? 1;
  const highest = Math.max(1, ...points.map(({ y }) => y));
  const step = ROUND_NUMBERS.find((size) => size * Y_INTERVALS >= highest) ?? highest;
  const intervals = Math.ceil(highest / step);
  const { left, right, top, bottom } = PLOT;
  const toX = (x: number): number =>
    Math.round(left + ((right - left) * Math.log(x / minX)) / Math.log(maxX / minX));
  const toY = (y: number): number => Math.round(bottom - ((bottom - top) * y) / (step * intervals));

  const shapes = [
    ...legend(lines.map(({ name }) => name)),
    text(MARGIN, top - 18, labels.y, "quiet"),
    text((left + right) / 2, bottom + 42, `${labels.x} (logarithmic)`, "quiet middle"),
  ];
  for (let tick = 0; tick <= step * intervals; tick += step) {
    shapes.push(
      `<path class="grid" d="M${left} ${toY(tick)}H${right}"/>`,
      text(left - 8, toY(tick) + 4, tick.toLocaleString("en"), "quiet end"),
    );
  }
  for (const tick of ROUND_NUMBERS.filter((x) => x >= minX && x <= maxX)) {
    shapes.push(text(toX(tick), bottom + 20, tick.toLocaleString("en"), "quiet middle"));
  }
  for (const [at, line] of lines.entries()) {
    const path = line.points.map(({ x, y }) => `${toX(x)},${toY(y)}`).join(" ");
    shapes.push(
      `<polyline class="s${at}" points="${path}"/>`,
      ...line.points.map(
        ({ x, y }) => `<circle class="s${at}" cx="${toX(x)}" cy="${toY(y)}" r="4"/>`,
      ),
    );
  }
  return svgDocument(labels.title, HEIGHT, shapes);
}
