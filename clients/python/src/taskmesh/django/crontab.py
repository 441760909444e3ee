"""Celery's notation for cron expressions."""

from __future__ import annotations

import re
from collections.abc import Iterable

Field = str | int | Iterable[int | str]


def crontab(
    minute: Field = "*",
    hour: Field = "*",
    day_of_week: Field = "*",
    day_of_month: Field = "*",
    month_of_year: Field = "*",
) -> str:
    """Returns the cron expression for the arguments of Celery's `crontab`."""
    fields = [_text(one) for one in (minute, hour, day_of_month, month_of_year, day_of_week)]
    if fields[2] != "*" and fields[4] != "*":
        # Celery requires both days to match. Without the prefix, cron requires either.
        fields[4] = f"+{fields[4]}"
    return " ".join(fields)


def _text(field: Field) -> str:
    text = str(field) if isinstance(field, str | int) else ",".join(map(str, field))
    # Celery reads only the first three letters of a day or month.
    return re.sub(r"([a-z]{3})[a-z]+", r"\1", text.lower().replace(" ", ""))
