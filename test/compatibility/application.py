"""The Python counterpart of application.mjs; its worker runs as a separate process."""

import select
import sys
import time

from taskmesh import App

app = App()


@app.task
def triple(number):
    time.sleep(0.05)
    return number * 3


if __name__ == "__main__":
    handles = []
    while not select.select([sys.stdin], [], [], 0.05)[0]:
        handles.append(triple.submit(len(handles)))
        print(handles[-1].id, flush=True)
    for number, handle in enumerate(handles):
        assert handle.result(timeout=60) == number * 3
