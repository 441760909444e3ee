// Cron spellings from other schedulers. They are translated before a schedule is stored, never when
// it is read, so every release that can become leader gives a stored expression the same meaning.

/** Highest value of second, minute, hour, day of month, month and day of week. */
const FIELD_MAXIMA: readonly number[] = [59, 59, 23, 31, 12, 6];
const WEEKDAYS: readonly string[] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
/** A number in the day-of-week field that is not a step (`/2`) or an ordinal (`#2`). */
const WEEKDAY_NUMBER = /(?<![/#\d])\d+/g;

/**
 * Returns the expression in the stored syntax, unchanged if it needs no translation.
 * @throws RangeError with the cause if the stored syntax has no equivalent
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
  const maxima = FIELD_MAXIMA.slice(-fields.length);
  const translated = fields
    .map((field, at) => field.replace(/(?<=^|,)(\d+|[a-z]{3})\//gi, `$1-${maxima[at] ?? ""}/`))
    .join(" ");
  return translated === inputFields.join(" ") ? cron : translated;
}

/** Explains how a stored schedule may differ from what its author meant. */
export function scheduleWarnings(cron: string, timezone: string): string[] {
  return [cronWarning(cron), timeZoneWarning(timezone)].filter((text) => text !== undefined);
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

function cronWarning(cron: string): string | undefined {
  const fields = fieldsOf(cron);
  if (fields.length < 5) return undefined;
  if (isEventBridge(fields)) {
    return `cron "${cron}" looks like an EventBridge expression but was stored with seconds as its first field; if that field is the minute, remove the last field and use weekday names`;
  }
  const [day = "", , weekday = ""] = fields.slice(-3);
  if (fields.length === 6 && day === "?" && weekday.search(WEEKDAY_NUMBER) >= 0) {
    return `cron "${cron}" counts Monday as 1, while Quartz counts Sunday as 1; use names such as MON`;
  }
  const days = [day, weekday];
  const matchesEither = !days.includes("*") && !days.includes("?") && !weekday.startsWith("+");
  if (matchesEither && days.some((field) => field.startsWith("*"))) {
    return `cron "${cron}" fires when either day field matches, while crontab requires both; write "+${weekday}" as the last field to require both`;
  }
  return undefined;
}

function timeZoneWarning(timezone: string): string | undefined {
  const hint = "use a location such as Europe/London or America/New_York";
  const [, sign, hours = ""] = /^Etc\/GMT([+-])([1-9]\d?)$/i.exec(timezone) ?? [];
  if (sign !== undefined) {
    return `timezone ${timezone} means UTC${sign === "+" ? "-" : "+"}${hours}; ${hint}`;
  }
  if (!/^(?!UCT|GMT)[A-Z]{2}T$/i.test(timezone)) return undefined;
  // ICU accepts abbreviations with surprising meanings: BST is Bangladesh and AST is Alaska.
  const { timeZone } = new Intl.DateTimeFormat("en", { timeZone: timezone }).resolvedOptions();
  return `timezone ${timezone} is an abbreviation and is read as ${timeZone}; ${hint}`;
}
