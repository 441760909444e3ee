// Cron spellings from other schedulers. They are translated before a schedule is stored, never when
// it is read, so every release that can become leader gives a stored expression the same meaning.

/** Highest value of second, minute, hour, day of month, month and day of week. */
const FIELD_MAXIMA: readonly number[] = [59, 59, 23, 31, 12, 6];
const WEEKDAYS: readonly string[] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
/** A number in the day-of-week field that is not a step (`/2`) or an ordinal (`#2`). */
const WEEKDAY_NUMBER = /(?<![/#\d])\d+/g;

/**
 * Returns the expression in the stored syntax, unchanged if it needs no translation.
 * @throws RangeError with the cause if the stored syntax has no equivalent, or if schedulers disagree
 */
export function translateCron(cron: string): string {
  const inputFields = fieldsOf(cron);
  if (/^\s*(CRON_)?TZ=/.test(cron)) throw new RangeError("put the time zone in timezone");
  if (inputFields[0] === "@every")
    throw new RangeError('write @every as a step, such as "*/5 * * * *"');
  if (
    inputFields.length === 7 ||
    (inputFields.length === 6 && /^\d{4}/.test(inputFields[5] ?? ""))
  ) {
    throw new RangeError("a year field is not supported");
  }
  const fields = isEventBridge(inputFields) ? fromEventBridge(inputFields) : inputFields;
  if (fields.length >= 5) requireUnambiguousDays(fields);
  const maxima = FIELD_MAXIMA.slice(-fields.length);
  const translated = fields
    .map((field, at) => field.replace(/(?<=^|,)(\d+|[a-z]{3})\//gi, `$1-${maxima[at] ?? ""}/`))
    .join(" ");
  return translated === inputFields.join(" ") ? cron : translated;
}

function fieldsOf(cron: string): string[] {
  return cron.trim().split(/\s+/);
}

/** AWS EventBridge has minutes first and the year last, which the position of its `?` reveals. */
function isEventBridge(fields: readonly string[]): boolean {
  const at = fields.indexOf("?");
  return (
    fields.length === 6 &&
    (at === 2 || at === 4) &&
    at === fields.lastIndexOf("?") &&
    fields[5] === "*"
  );
}

function fromEventBridge(fields: readonly string[]): string[] {
  const weekday = (fields[4] ?? "").replace(WEEKDAY_NUMBER, (number) => {
    const name = WEEKDAYS[Number(number) - 1];
    if (name !== undefined) return name;
    throw new RangeError("EventBridge numbers weekdays from 1 (Sunday) to 7");
  });
  return [...fields.slice(0, 4), weekday].map((field) => (field === "?" ? "*" : field));
}

function requireUnambiguousDays(fields: readonly string[]): void {
  const [day = "", , weekday = ""] = fields.slice(-3);
  if (day === "?" && weekday.search(WEEKDAY_NUMBER) >= 0) {
    throw new RangeError(
      "1 is Sunday in Quartz but Monday in Spring, so write weekdays as names, such as MON",
    );
  }
  if ([day, weekday].some((field) => field === "*" || field === "?") || weekday.startsWith("+"))
    return;
  // Crontab fires on a listed day or on the weekday. With a step it requires both, as Spring always does, and
  // the author of "1-7 * MON" means the first Monday.
  if (fields.length === 5 && /^[\d,]+$/.test(day) && !weekday.startsWith("*")) return;
  throw new RangeError(
    `it could mean both day fields or either; for both, write "+${weekday}" as the last field; for either, use five fields and list the days, as in "0 9 1,2,3 * MON"`,
  );
}
