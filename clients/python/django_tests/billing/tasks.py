from django.tasks import task as django_task

from taskmesh.django import task


@task
def cleanup() -> str:
    return "billing"


@django_task(takes_context=True)
def describe(context, *args, **kwargs):
    return [context.attempt, context.task_result.task.priority, args, kwargs]


@django_task
async def reject(text):
    import json

    json.loads(text)


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


ERRORS = [
    ExceptionGroup("several", [KeyError()]),
    ValueError("long" * 5_000),
    OSError('remote:\n  File "other.py", line 1\nKeyError: 1'),
    SystemExit(3),
    Unprintable(),
]


@django_task
def raise_error(index):
    raise ERRORS[index]
