// A histogram whose counts are kept elsewhere: prom-client's own can only be given one value at a time.
import { Histogram, type HistogramConfiguration } from "prom-client";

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

export class BucketedHistogram<Label extends string> extends Histogram<Label> {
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
