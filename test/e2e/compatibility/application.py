"""The Python counterpart of application.mjs; its worker runs as a separate process."""

import select
import sys
import time

import taskmesh

INTERVAL_SECONDS = 0.6

app = taskmesh.App()


def multiply(number):
    time.sleep(INTERVAL_SECONDS)
    return number * 3


@app.task
def triple(number):
    ctx = taskmesh.current_task()
    result = ctx.step("multiply", multiply, number)
    ctx.sleep("pause", 0.1)
    return result


if __name__ == "__main__":
    handles = []
    while not select.select([sys.stdin], [], [], INTERVAL_SECONDS)[0]:
        handles.append(triple.submit(len(handles)))
        print(handles[-1].id, flush=True)
    for number, handle in enumerate(handles):
        assert handle.result(timeout=60) == number * 3
