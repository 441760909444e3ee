"""The tasks that call the model provider."""

import json
import os
from collections.abc import Sequence
from http.client import HTTPResponse
from urllib.error import HTTPError
from urllib.request import urlopen

from taskmesh import App, BatchItem, current_task

PROVIDER = f"http://127.0.0.1:{os.environ.get('PROVIDER_PORT', '3001')}"

app = App()


def post(path: str, body: object) -> HTTPResponse:
    response: HTTPResponse = urlopen(PROVIDER + path, json.dumps(body).encode(), timeout=60)
    return response


@app.task(queue="pages")
def summarize(number: int, text: str) -> str:
    task = current_task()
    words = []
    try:
        with post("/summarize", text) as response:
            for line in response:
                words.append(line.decode().strip())
                task.stream({"page": number, "word": words[-1]})
    except HTTPError as error:
        if error.code != 429:
            raise
        app.limits.block("llm", error.headers["Retry-After"])
        task.snooze(0)
    return " ".join(words)


@app.batch(size=50, wait=0.3, queue="embeddings")
def embed(items: Sequence[BatchItem[str]]) -> list[list[float]]:
    with post("/embed", [item.data for item in items]) as response:
        vectors: list[list[float]] = json.load(response)
    return vectors
