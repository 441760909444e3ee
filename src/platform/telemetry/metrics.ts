// A component's metrics in the Prometheus text format. Most are read at scrape time and cost nothing until
// then. A test checks that docs/reference/metrics.md lists each one.
import {
  Histogram,
  type HistogramConfiguration,
  Counter,
  Gauge,
  type Metric,
  Registry,
  collectDefaultMetrics,
} from "prom-client";

// BucketedHistogram exports counts that are kept elsewhere, because prom-client's histogram accepts only single
// observations.

/** One series of a histogram. */
export interface BucketedSeries<Label extends string> {
  readonly labels: Readonly<Record<Label, string>>;
  /** Number of observations less than or equal to `bound`. */
  readonly countUpTo: (bound: number) => number;
  readonly count: number;
  readonly sum: number;
}

class BucketedHistogram<Label extends string> extends Histogram<Label> {
  readonly #configuration: HistogramConfiguration<Label>;
  readonly #read: () => Iterable<BucketedSeries<Label>>;

  constructor(
    configuration: HistogramConfiguration<Label>,
    read: () => Iterable<BucketedSeries<Label>>,
  ) {
    super({ ...configuration, registers: [] });
    this.#configuration = configuration;
    this.#read = read;
  }

  /** Called by the registry when it renders the text. */
  getForPromString(): Promise<object> {
    const { name, help } = this.#configuration;
    const values = [...this.#read()].flatMap((series) => this.#values(series));
    return Promise.resolve({ name, help, type: "histogram", values, aggregator: "sum" });
  }

  #values({ labels, countUpTo, count, sum }: BucketedSeries<Label>): readonly object[] {
    const { name, buckets = [] } = this.#configuration;
    const valueOf = (suffix: string, value: number, ownLabels = {}): object => ({
      ...{ metricName: `${name}_${suffix}`, labels: ownLabels, sharedLabels: labels, value },
    });
    return [
      ...buckets.map((bound) => valueOf("bucket", countUpTo(bound), { le: bound })),
      valueOf("bucket", count, { le: "+Inf" }),
      valueOf("sum", sum),
      valueOf("count", count),
    ];
  }
}

/** The labels and current value of one series. */
export type Sample<Label extends string> = readonly [
  labels: Readonly<Record<Label, string>>,
  value: number,
];

export interface MetricDescription<Label extends string = never> {
  /** `taskmesh_…`, in base units (seconds, bytes). Counters end in `_total`. */
  readonly name: string;
  readonly help: string;
  readonly labels?: readonly Label[];
}

export class Metrics {
  readonly #registry = new Registry();

  /** Renders the current values with the content type `Metrics.contentType`. */
  text(): Promise<string> {
    return this.#registry.metrics();
  }

  static get contentType(): string {
    return Registry.PROMETHEUS_CONTENT_TYPE;
  }

  /** Registers a metric created elsewhere. */
  add(metric: Metric): void {
    this.#registry.registerMetric(metric);
  }

  /** Registers a gauge. It has no series while `read` returns undefined. */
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

  /** Like `gauge`, with one series per sample. */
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

  /** Registers a counter whose value is kept elsewhere. */
  total(description: MetricDescription, read: () => number): void {
    this.totals(description, () => [[{}, read()]]);
  }

  /** Like `total`, with one series per sample. */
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

  /** Creates a counter that the caller increments. */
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

  /** Registers a histogram whose counts are kept elsewhere. */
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

/** Returns `count` bucket bounds, each twice the previous one. */
export function exponentialBuckets(first: number, count: number): readonly number[] {
  // Rounded to keep floating-point noise out of the labels.
  return Array.from({ length: count }, (_, index) => Number((first * 2 ** index).toPrecision(12)));
}

// Node.js process metrics: CPU, memory, garbage collection and event loop lag.

/** Sampling interval for event loop lag. Each sample costs one loop iteration. */
const LAG_SAMPLE_MS = 50;
/** Gauges named like counters, which the Prometheus linter rejects. Each has a per-type equivalent. */
const MISNAMED_GAUGES = [
  "nodejs_active_handles_total",
  "nodejs_active_requests_total",
  "nodejs_active_resources_total",
];

let registry: Registry | undefined;

/** Renders the process-wide metrics in the Prometheus text format. All components of the process share them. */
export function processMetricsText(): Promise<string> {
  return watchProcess().metrics();
}

/** Starts monitoring the event loop and garbage collector. Idempotent. */
export function watchProcess(): Registry {
  if (registry !== undefined) return registry;
  registry = new Registry();
  collectDefaultMetrics({ register: registry, eventLoopMonitoringPrecision: LAG_SAMPLE_MS });
  for (const name of MISNAMED_GAUGES) registry.removeSingleMetric(name);
  return registry;
}

// Remaining certificate lifetime, for both nodes and gateways.

/** @param expiresAtMs returns the expiry in milliseconds since the epoch, or undefined without TLS */
export function addCertificateMetric(
  metrics: Metrics,
  expiresAtMs: () => number | undefined,
): void {
  metrics.gauge(
    {
      name: "taskmesh_certificate_remaining_seconds",
      help: "Time until this process's certificate or its CA expires.",
    },
    () => {
      const atMs = expiresAtMs();
      return atMs === undefined ? undefined : Math.round((atMs - Date.now()) / 1_000);
    },
  );
}
