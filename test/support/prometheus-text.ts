// Parses the subset of the Prometheus text format that tests need.

export interface ExportedMetric {
  readonly type: string;
  readonly help: string;
  readonly series: readonly ExportedSeries[];
}

export interface ExportedSeries {
  /** Includes any `_bucket`, `_sum` or `_count` suffix. */
  readonly name: string;
  readonly labels: Readonly<Record<string, string>>;
  readonly value: number;
}

/** Every metric of the text by its name. */
export function parseMetrics(text: string): ReadonlyMap<string, ExportedMetric> {
  const metrics = new Map<string, ExportedMetric & { readonly series: ExportedSeries[] }>();
  let help = "";
  let series: ExportedSeries[] = [];
  for (const line of text.split("\n")) {
    const [, keyword, name = "", rest = ""] = /^# (HELP|TYPE) (\S+) (.*)$/.exec(line) ?? [];
    if (keyword === "HELP") {
      help = rest;
    } else if (keyword === "TYPE") {
      series = [];
      metrics.set(name, { type: rest, help, series });
    } else if (line !== "") {
      series.push(parseSeries(line));
    }
  }
  return metrics;
}

function parseSeries(line: string): ExportedSeries {
  const [, name = "", labels = "", value = ""] = /^(\w+)(?:\{(.*)\})? (\S+)$/.exec(line) ?? [];
  const pairs = Array.from(
    labels.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g),
    ([, key = "", text = ""]) => [key, text],
  );
  return {
    name,
    labels: Object.fromEntries(pairs) as Record<string, string>,
    value: Number(value),
  };
}

/** Sums a metric's series that have these labels. Returns 0 if there are none. */
export function sumOf(
  metrics: ReadonlyMap<string, ExportedMetric>,
  name: string,
  labels: Readonly<Record<string, string>> = {},
): number {
  const wanted = Object.entries(labels);
  return (metrics.get(name)?.series ?? [])
    .filter((one) => wanted.every(([key, value]) => one.labels[key] === value))
    .reduce((sum, { value }) => sum + value, 0);
}
