"""Two tenants never get or change each other's tasks."""

from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from taskmesh import App, BatchItem, Debounce, RefusedError
from taskmesh.testing import TemporaryMesh

app = App()


@app.task
def invoice(tenant: str = "") -> str:
    return tenant


@app.batch(size=2, wait=60, max_attempts=1)
def mail(items: Sequence[BatchItem[str]]) -> None:
    raise ValueError("ada@acme is unknown")


@pytest.fixture(autouse=True)
def mesh(taskmesh_mesh: TemporaryMesh) -> Iterator[None]:
    with taskmesh_mesh.run(app):
        yield


@pytest.mark.parametrize(
    "keyed",
    [
        {"idempotency_key": "1001", "delay": 3_600},
        {"unique_key": "1001", "delay": 3_600},
        {"debounce": Debounce("1001", delay=3_600)},
    ],
)
def test_the_key_of_another_tenant_is_rejected(keyed: dict[str, Any]) -> None:
    def submit(tenant: str) -> str:
        return invoice.with_options(**keyed, concurrency_key=tenant).submit(tenant).id

    first = submit("acme")

    with pytest.raises(RefusedError, match=r"key_?[sS]cope") as rejection:
        submit("bolt")

    assert rejection.value.code == "key_reused"
    assert submit("acme") == first


@pytest.mark.parametrize("missing", [None, "", [""], ["a", None]])
@pytest.mark.parametrize("field", ["concurrency_key", "queue", "type", "parent", "worker"])
def test_a_filter_without_a_value_is_rejected(field: str, missing: Any) -> None:
    calls = [lambda **filters: list(app.list(**filters)), app.find, app.cancel_many]
    if field in ("queue", "type"):
        calls.append(lambda **filters: next(iter(app.watch(**filters))))

    for call in calls:
        with pytest.raises(RefusedError) as rejection:
            call(**{field: missing})
        assert rejection.value.field == field


@pytest.mark.parametrize(("other", "is_stored"), [("bolt", False), ("acme", True)])
def test_a_batch_stores_its_error_only_if_it_has_one_tenant(other: str, is_stored: bool) -> None:
    handles = [mail.with_options(concurrency_key=key).submit(key) for key in ("acme", other)]

    info = handles[1].wait(timeout=60)

    assert (info.status, "ada@acme" in repr(info)) == ("dead", is_stored)


def test_a_put_does_not_replace_the_schedule_of_another_tenant() -> None:
    app.schedules.put("cleanup", "@yearly", "invoice", concurrency_key="acme")

    with pytest.raises(RefusedError, match=r"take_?[oO]ver"):
        app.schedules.put("cleanup", "@yearly", "invoice", concurrency_key="bolt")

    taken = app.schedules.put(
        "cleanup", "@yearly", "invoice", concurrency_key="bolt", take_over=True
    )
    assert taken.concurrency_key == "bolt"
