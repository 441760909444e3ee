"""Line breaks in a connection string."""

import pytest

from taskmesh.transport.connection_string import parse

STRING = "taskmesh://:secret@[fd00:12:34::1]:50051?nodes=10.0.0.12:50051,node-3:50051&mesh=shop"


@pytest.mark.parametrize("line_break", ["\n", "\r\n  "])
def test_a_line_break_is_ignored_at_any_position(line_break):
    for at in range(len(STRING)):
        assert parse(STRING[:at] + line_break + STRING[at:], "url") == parse(STRING, "url")


def test_an_indented_line_can_hold_the_next_node():
    nodes = parse("taskmesh://a:1?nodes=b:2\n  10.0.0.3:3\n  [::1]:4", "url")["nodes"]

    assert nodes == ["a:1", "b:2", "10.0.0.3:3", "[::1]:4"]
