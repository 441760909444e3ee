"""A workflow that a pool process can import."""

from taskmesh import App, current_task

app = App()


@app.workflow
def count() -> list[int]:
    numbers = [current_task().step("next", int, number) for number in range(2)]
    current_task().sleep("replay", 0)
    return numbers
