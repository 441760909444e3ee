// A number that updates without shifting the layout. It has fixed-width, right-aligned digits and reserves its
// likely width.
const integerFormat = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const oneDecimalFormat = new Intl.NumberFormat("en", {
  minimumFractionDigits: 1,
  maximumFractionDigits: 1,
});

/** Formats as "4,930" or "0.4". Only non-integers below ten get a decimal place. */
export function formatNumber(value: number): string {
  return Number.isInteger(value) || Math.abs(value) >= 10
    ? integerFormat.format(value)
    : oneDecimalFormat.format(value);
}

export interface FigureProps {
  /** Null means unknown and is shown as a dash. */
  readonly value: number | null;
  readonly unit?: string;
  /** Minimum width in characters. */
  readonly width?: number;
}

export function Figure({ value, unit, width = 1 }: FigureProps) {
  return (
    <span class="figure">
      <span class="digits" style={{ minWidth: `${width}ch` }}>
        {value === null ? "–" : formatNumber(value)}
      </span>
      {unit === undefined ? null : <span class="unit">{unit}</span>}
    </span>
  );
}
