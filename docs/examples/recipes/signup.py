"""A Django project in one file. It sends a welcome mail only if the sign-up commits."""

import sys

import django
from django.conf import settings
from django.core.management import execute_from_command_line
from django.db import transaction

from taskmesh.django import shared_task

settings.configure(
    INSTALLED_APPS=["taskmesh.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()


@shared_task(autoretry_for=(ConnectionError,), retry_backoff=True)
def welcome(email):
    return f"mail to {email}"


def sign_up(email):
    with transaction.atomic():
        result = welcome.delay(email)
        if "@" not in email:
            raise ValueError(f"rolled back {email}")
    return result


if __name__ == "__main__" and sys.argv[1:]:
    execute_from_command_line()
elif __name__ == "__main__":
    for email in ("nobody", "ada@example.com"):
        try:
            print(sign_up(email).get(timeout=30))
        except ValueError as error:
            print(error)
