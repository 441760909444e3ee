"""A value arrives unchanged, or the sender learns which part would not."""

import json
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field, HttpUrl
from test_values import BIG, ID, Pair, Row, Size

from taskmesh import App, InvalidDataError
from taskmesh.errors import is_retryable
from taskmesh.progress import progress_of
from taskmesh.steps.step_values import step_json, step_result
from taskmesh.values import Match, MismatchError, restore
from taskmesh.worker.attempt import UnusableResult, result_of

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@dataclass
class Box[T]:
    items: list[T]


@dataclass
class Card:
    id: str


@dataclass
class Bank:
    id: str


@dataclass
class Visa(Card):
    digits: int


class Point(NamedTuple):
    x: int
    y: int


class Patch(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    name: str | None = None
    active: bool = True
    patches: list["Patch"] = []  # noqa: UP037


class Irregular(BaseModel):
    sent: int = Field(0, serialization_alias="Sent")
    read: int = Field(0, validation_alias="Read")
    hidden: str = Field("", exclude=True)
    blob: bytes = b""
    urls: set[HttpUrl] = set()


def echo(annotation: Any) -> Any:
    def function(x):
        return x

    function.__annotations__ = {"x": annotation, "return": annotation}
    return App().task(function)


def as_argument(value: Any, annotation: Any) -> Any:
    task = echo(annotation)
    return task.bind(json.loads(task.app._encode(task.name, {"x": value})))()


def as_step(value: Any, annotation: Any = Any) -> Any:
    return step_result(step_json(value, annotation), annotation)


@pytest.mark.parametrize("annotation", [Any, Card | Bank, dict[str, Any]])
@pytest.mark.parametrize(
    "value",
    [
        Decimal("9.99"),
        BIG,
        datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
        {"a": [ID, (1.0, b"\xff"), {Size.LARGE}, Path("a")], "b": {1: date(2026, 1, 2), "1": 2}},
        {"$python": {"$Decimal": "1"}},
        Counter("aab"),
        [frozendict(a=1), Point(1, 2)],
        Bank("x"),
        Box([Visa("x", 1), Pair(ID, Size.LARGE), Irregular(sent=1)]),
    ],
)
def test_a_step_keeps_its_types(value: Any, annotation: Any) -> None:
    assert repr(as_step(value, annotation)) == repr(value)


def test_an_annotated_step_is_stored_as_plain_json() -> None:
    assert step_json([Decimal(1)], list[Decimal]) == '["1"]'
    assert step_json(defaultdict(int, a=1), dict[str, int]) == '{"a":1}'


def test_a_step_that_cannot_be_restored_fails_on_the_first_run() -> None:
    @dataclass
    class Local:
        pass

    for value, remedy in [
        (Local(), "module level"),
        (defaultdict(int), "a dict"),
        (Irregular(hidden="x"), "exclusion"),
    ]:
        with pytest.raises(ValueError, match=rf"result\.0.*{remedy}"):
            step_json([value], Any)


@pytest.mark.parametrize("name", ["this:Missing", "argparse:Namespace"])
def test_only_imported_value_classes_are_constructed(name: str) -> None:
    with pytest.raises(ValueError, match=r"cannot be found|not a valid"):
        step_result(json.dumps({"$python": {f"${name}": {}}}), Any)


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (Box([ID]), Box[UUID]),
        ({1: BIG}, dict[int, int]),
        (date(2026, 1, 2), datetime | date),
        (Visa("x", 1), Card | Visa),
        (frozendict(a=frozendict(b=1)), frozendict[str, frozendict[str, int]]),
        (OrderedDict(b=1, a=2), OrderedDict[str, int]),
        (Counter("aab"), Counter[str]),
        ([Point(1, 2)], list[Point]),
        (Irregular(sent=1, Read=2, urls={"http://localhost/"}), Irregular),
    ],
)
def test_an_argument_arrives_unchanged(value: Any, annotation: Any) -> None:
    assert repr(as_argument(value, annotation)) == repr(value)


@pytest.mark.parametrize("send", [as_argument, as_step])
def test_unset_fields_stay_unset_unless_generated_or_edited(send: Any) -> None:
    patch = Patch(name=None)
    patch.patches.append(Patch())
    expected = {"id": patch.id, "name": None, "patches": [{"id": patch.patches[0].id}]}
    assert send(patch, Patch).model_dump(exclude_unset=True) == expected


@pytest.mark.parametrize(
    ("value", "annotation", "message"),
    [
        ([Bank("x")], list[Card | Bank], "data.x.0 would change from Bank to Card.*Literal"),
        (Visa("x", 1), Card, "data.x would change from Visa to Card"),
        (frozendict(a=1), dict[str, int], "data.x would change from frozendict to dict"),
        ([frozendict(a=1)], Any, "data.x.0 .*frozendict"),
        ({"at": Point(1, 2)}, Any, "data.x.at .*Point"),
        ("abcd", bytes, "data.x is a str.*pass bytes"),
        (Irregular(hidden="x"), Irregular, "data.x.hidden would not keep its value"),
        (Irregular(blob=b"\xff"), Irregular, "data.x.blob holds bytes.*base64"),
    ],
)
def test_a_lossy_argument_is_rejected(value: Any, annotation: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        as_argument(value, annotation)


NEED_ANNOTATIONS = [Decimal("9.99"), b"a", BIG, ID, date(2026, 1, 2), {1}, {1: "a"}, {None: "a"}]


@pytest.mark.parametrize("value", NEED_ANNOTATIONS)
def test_a_value_that_needs_an_annotation_is_rejected_without_one(value: Any) -> None:
    task = echo(Any)
    for send, path in [
        (lambda: as_argument([value], Any), "data.x.0"),
        (lambda: result_of(task, [value]), "result.0"),
        (lambda: task.app._encode("elsewhere", {"x": value}), "data.x"),
        (lambda: task.app.schedules.put("s", "@daily", task.name, {"x": value}), "data.x"),
        (lambda: task.app.handle("id").send_event("e", {"x": value}), "value.x"),
        (lambda: task.app.handle("id").edit(data={"x": value}), "data.x"),
        (lambda: progress_of({"x": value}), "progress.x"),
    ]:
        with pytest.raises(Exception, match=f"{path} would change from .*; convert it"):
            send()


def test_json_values_and_records_need_no_annotation() -> None:
    value = {"line1": (0.1 + 0.2,), "true": "1" * 20}
    assert as_argument(value, Any) == {**value, "line1": [0.1 + 0.2]}
    assert App()._encode("elsewhere", {"x": [Card("c")]}) == '{"x":[{"id":"c"}]}'


def test_a_worker_that_still_declares_a_number_reads_a_decimal() -> None:
    producer = echo(Decimal)
    sent = json.loads(producer.app._encode(producer.name, {"x": Decimal("9.5")}))
    assert echo(float).bind(sent)() == 9.5


def test_a_lossy_result_is_rejected() -> None:
    assert result_of(echo(Any), [Card("x")]) == '[{"id":"x"}]'
    with pytest.raises(UnusableResult, match="result would change from Box to dict"):
        result_of(echo(Any), Box([Decimal(1)]))
    with pytest.raises(UnusableResult, match="result would change from Visa to Card"):
        result_of(echo(Card), Visa("x", 1))


def test_data_that_does_not_fit_is_retried_despite_retry_on() -> None:
    with pytest.raises(InvalidDataError, match="added") as caught:
        echo(int).bind({"x": 1, "added": 2})
    assert is_retryable(caught.value, (OSError,))


@pytest.mark.parametrize(
    ("annotation", "valid", "invalid"),
    [
        (bool, False, "false"),
        (int, 1, None),
        (float, 1, True),
        (Literal[1], 1, True),
        (tuple[int, int], [1, 2], [1]),
        (Row, {"id": str(ID)}, {}),
        (int | Card, {"id": "x", "extra": 1}, {"id": 1}),
    ],
)
def test_events_are_validated(annotation: Any, valid: Any, invalid: Any) -> None:
    restore(valid, annotation, "value", Match.VALID)
    with pytest.raises(MismatchError):
        restore(invalid, annotation, "value", Match.VALID)
