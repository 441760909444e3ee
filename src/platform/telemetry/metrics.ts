// The metrics of one part of the house, in Prometheus' text format. Most are read when somebody asks for
// them, and cost nothing until then. docs/operations/monitoring.md tells of each; a test holds the page against this.
import { Counter, Gauge, Histogram, type Metric, Registry } from "prom-client";
import { type BucketedSeries, BucketedHistogram } from "./bucketed-histogram.js";

export type { BucketedSeries } from "./bucketed-histogram.js";

/** One series of a metric: its labels, and its value now. */
export type Sample<Label extends string> = readonly [
  labels: Readonly<Record<Label, string>>,
  value: number,
];

export interface MetricDescription<Label extends string = never> {
  /** `taskmesh_…`, in base units: seconds, bytes; `_total` for what only grows. */
  readonly name: string;
  readonly help: string;
  readonly labels?: readonly Label[];
}

export class Metrics {
  readonly #registry = new Registry();

  /** What is exported now, for the content type `Metrics.contentType`. */
  text(): Promise<string> {
    return this.#registry.metrics();
  }

  static get contentType(): string {
    return Registry.PROMETHEUS_CONTENT_TYPE;
  }

  /** Takes over a metric that was made elsewhere. */
  add(metric: Metric): void {
    this.#registry.registerMetric(metric);
  }

  /** A value that goes up and down; no series while `read` gives undefined. */
  gauge(description: MetricDescription, read: () => number | undefined): void {
    const gauge: Gauge = new Gauge({
      ...{ name: description.name, help: description.help, registers: [this.#registry] },
      collect: () => {
        const value = read();
        if (value === undefined) gauge.remove();
        else gauge.set(value);
      },
    });
  }

  /** As `gauge`, with a series for each sample. */
  gauges<Label extends string>(
    description: MetricDescription<Label>,
    read: () => Iterable<Sample<Label>>,
  ): void {
    const gauge: Gauge<Label> = new Gauge({
      ...this.#configuration(description),
      collect: () => {
        gauge.reset();
        for (const [labels, value] of read()) gauge.set(labels, value);
      },
    });
  }

  /** A count that is kept elsewhere and only grows. */
  total(description: MetricDescription, read: () => number): void {
    const counter: Counter = new Counter({
      ...{ name: description.name, help: description.help, registers: [this.#registry] },
      collect: () => {
        counter.reset();
        counter.inc(read());
      },
    });
  }

  /** As `total`, with a series for each sample. */
  totals<Label extends string>(
    description: MetricDescription<Label>,
    read: () => Iterable<Sample<Label>>,
  ): void {
    const counter: Counter<Label> = new Counter({
      ...this.#configuration(description),
      collect: () => {
        counter.reset();
        for (const [labels, value] of read()) counter.inc(labels, value);
      },
    });
  }

  /** A count that is made here, call by call. */
  counter<Label extends string>(description: MetricDescription<Label>): Counter<Label> {
    return new Counter(this.#configuration(description));
  }

  /** @param buckets upper bounds, ascending */
  histogram<Label extends string>(
    description: MetricDescription<Label>,
    buckets: readonly number[],
  ): Histogram<Label> {
    return new Histogram({ ...this.#configuration(description), buckets: [...buckets] });
  }

  /** A histogram that is counted elsewhere. */
  bucketed<Label extends string>(
    description: MetricDescription<Label>,
    buckets: readonly number[],
    read: () => Iterable<BucketedSeries<Label>>,
  ): void {
    const configuration = { ...this.#configuration(description), buckets: [...buckets] };
    this.add(new BucketedHistogram(configuration, read));
  }

  #configuration<Label extends string>({ name, help, labels }: MetricDescription<Label>) {
    return { name, help, labelNames: labels ?? [], registers: [this.#registry] };
  }
}

/** `count` bounds, each twice the one before. */
export function doubling(first: number, count: number): readonly number[] {
  // Rounded, as 0.0001 × 2^n else has a tail of digits in every label.
  return Array.from({ length: count }, (_, at) => Number((first * 2 ** at).toPrecision(12)));
}
