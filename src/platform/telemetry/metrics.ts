// The metrics of one part of the house, in Prometheus' text format. Most are read when somebody asks for
// them, and cost nothing until then. docs/operations/monitoring.md tells of each; a test holds the page against this.
import {
  Histogram,
  type HistogramConfiguration,
  Counter,
  Gauge,
  type Metric,
  Registry,
  collectDefaultMetrics,
} from "prom-client";

// A histogram whose counts are kept elsewhere: prom-client's own can only be given one value at a time.

/** One series of a histogram. */
export interface BucketedSeries<Label extends string> {
  readonly labels: Readonly<Record<Label, string>>;
  /** How many were at most as large as a bucket's upper bound. */
  readonly upTo: (bound: number) => number;
  readonly count: number;
  readonly sum: number;
}

interface ExportedValue {
  readonly metricName: string;
  readonly labels: Readonly<Record<string, string | number>>;
  readonly sharedLabels: Readonly<Record<string, string>>;
  readonly value: number;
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

  /** What the registry asks for when it writes the text. */
  getForPromString(): Promise<object> {
    const { name, help } = this.#configuration;
    const values = [...this.#read()].flatMap((series) => this.#values(series));
    return Promise.resolve({ name, help, type: "histogram", values, aggregator: "sum" });
  }

  #values({ labels, upTo, count, sum }: BucketedSeries<Label>): readonly ExportedValue[] {
    const { name, buckets = [] } = this.#configuration;
    const valueOf = (suffix: string, value: number, own = {}): ExportedValue => ({
      ...{ metricName: `${name}_${suffix}`, labels: own, sharedLabels: labels, value },
    });
    return [
      ...buckets.map((bound) => valueOf("bucket", upTo(bound), { le: bound })),
      valueOf("bucket", count, { le: "+Inf" }),
      valueOf("sum", sum),
      valueOf("count", count),
    ];
  }
}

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

// What Node.js tells of its process: CPU, memory, garbage collection, event-loop lag.

/** How often the lag of the event loop is sampled; each time costs a turn of it. */
const LAG_SAMPLE_MS = 50;
/** Gauges under the names of counters, which Prometheus' linter refuses; each has a twin by type. */
const MISNAMED = [
  "nodejs_active_handles_total",
  "nodejs_active_requests_total",
  "nodejs_active_resources_total",
];

let registry: Registry | undefined;

/** In Prometheus' text format. They are of the whole process, and made once for all that it runs. */
export function processMetricsText(): Promise<string> {
  return processRegistry().metrics();
}

/** Begins to watch the event loop and the garbage collector, unless that is under way. */
export function watchProcess(): void {
  processRegistry();
}

function processRegistry(): Registry {
  if (registry !== undefined) return registry;
  registry = new Registry();
  collectDefaultMetrics({ register: registry, eventLoopMonitoringPrecision: LAG_SAMPLE_MS });
  for (const name of MISNAMED) registry.removeSingleMetric(name);
  return registry;
}

// How long the certificate of a process is valid still, for nodes and gateways alike.

/** @param endsAtMs milliseconds since the epoch; undefined where there is no TLS */
export function addCertificateMetric(metrics: Metrics, endsAtMs: () => number | undefined): void {
  metrics.gauge(
    {
      name: "taskmesh_certificate_remaining_seconds",
      help: "Time until this process's certificate or its CA expires.",
    },
    () => {
      const atMs = endsAtMs();
      return atMs === undefined ? undefined : Math.round((atMs - Date.now()) / 1_000);
    },
  );
}
