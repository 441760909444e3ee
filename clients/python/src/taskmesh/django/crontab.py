"""Celery's notation for cron expressions."""

import re
from collections.abc import Iterable

Field = str | int | Iterable[int | str]

DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
NUMBERS = {name: number for number, name in (*enumerate(DAYS), *enumerate(MONTHS, 1))}
#: The values of each field, in cron's order.
VALUES = (range(60), range(24), range(1, 32), range(1, 13), range(7))


def crontab(
    minute: Field = "*",
    hour: Field = "*",
    day_of_week: Field = "*",
    day_of_month: Field = "*",
    month_of_year: Field = "*",
) -> str:
    """Returns the cron expression for the arguments of Celery's `crontab`."""
    fields = list(
        map(_text, (minute, hour, day_of_month, month_of_year, day_of_week), VALUES, strict=True)
    )
    if fields[2] != "*" and fields[4] != "*":
        # Celery requires both days to match. Without the prefix, cron requires either.
        fields[4] = f"+{fields[4]}"
    return " ".join(fields)


def _text(field: Field, values: range) -> str:
    text = str(field) if isinstance(field, str | int) else ",".join(map(str, field))
    # Celery reads only the first three letters of a day or month.
    text = re.sub(r"([a-z]{3})[a-z]+", r"\1", text.lower().replace(" ", ""))
    return ",".join(_part(one, values) for one in text.split(","))


def _part(text: str, values: range) -> str:
    """Rewrites what only Celery accepts: a range that wraps around, or a step beyond its range."""
    found = re.fullmatch(r"(?:\*|(\w+)-(\w+))(?:/([1-9]\d*))?", text)
    if found is None:
        return text
    first, last = (_number(found[1]), _number(found[2])) if found[1] else (values[0], values[-1])
    step = int(found[3] or 1)
    if first not in values or last not in values or first + step <= last:
        return text
    if first <= last:
        return str(first)
    if step == 1:
        return f"{first}-{values[-1]},{values[0]}-{last}"
    return ",".join(map(str, [*range(first, values.stop), *range(values.start, last + 1)][::step]))


def _number(text: str) -> int:
    return int(text) if text.isdecimal() else NUMBERS.get(text, -1)
