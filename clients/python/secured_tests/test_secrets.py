"""No output shows a token or a private key, however they are given."""

import base64
import json
import logging
import pickle
import traceback
from urllib.parse import quote

import pytest
import store
from conftest import CA, CERTIFICATE, KEY, NODE, STRING, TOKEN, WAIT_SECONDS, assert_no_secret
from kombu import Connection

from taskmesh import App, RefusedError, Tls

KEY_BODY = "".join(KEY.splitlines()[1:-1])
PEM_OPTIONS = {"tls_ca": CA, "tls_certificate": CERTIFICATE, "tls_key": KEY}
MALFORMED_URLS = [
    f"taskmesh://{TOKEN}",
    f"taskmesh://:{TOKEN}",
    f"taskmesh://{TOKEN}@{NODE}",
    f"taskmesh://{TOKEN}:@{NODE}",
    f"taskmesh://:{TOKEN}@{NODE}x",
    f"taskmesh://:{TOKEN}/@{NODE}",
    f"taskmesh://:{TOKEN}%0Ax@{NODE}",
    f"taskmesh://{NODE}/{TOKEN}",
    f"taskmesh://{NODE}?{TOKEN}=1",
    f"taskmesh://{NODE}?timeout=5?token={TOKEN}",
    f"taskmesh://{NODE}?insecure=true?token={TOKEN}",
    f"taskmesh://{NODE}?nodes={TOKEN}",
    f"taskmesh://{NODE}?tls={TOKEN}",
    f"taskmesh://{NODE}?tls_key={quote(KEY)}",
    f"taskmesh://:{TOKEN}@{NODE}?ca=",
    STRING[:-20],
]


def assert_rejected_silently(call):
    with pytest.raises(RefusedError) as raised:
        call()
    assert raised.value.code == "invalid_field"
    assert_no_secret("".join(traceback.format_exception(raised.value)) + repr(vars(raised.value)))


@pytest.mark.parametrize("url", MALFORMED_URLS, ids=map(str, range(len(MALFORMED_URLS))))
def test_a_malformed_url(url, monkeypatch):
    app = store.create(url, url)
    assert_rejected_silently(lambda: App(connection_string=url).submit("test"))
    assert_rejected_silently(lambda: app.connection().connect())
    assert_rejected_silently(lambda: app.backend.get("key"))
    assert_no_secret(app.bugreport())
    for name in ("TASKMESH_CONNECTION_STRING", "TASKMESH_NODES"):
        monkeypatch.setenv(name, url)
        assert_rejected_silently(lambda: App().submit("test"))
        monkeypatch.delenv(name)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    "key",
    [KEY[:-40], KEY[30:], KEY_BODY, base64.b64encode(KEY.encode()).decode(), KEY.replace("-", "")],
    ids=["no end", "no start", "no armor", "encoded", "no hyphens"],
)
def test_a_malformed_or_misplaced_key(key):
    for tls in (key, Tls(key), Tls(CA, key, CERTIFICATE), Tls(CA, CERTIFICATE, key)):
        assert_rejected_silently(lambda tls=tls: App(NODE, tls=tls).submit("test"))
        assert key[40:70] not in repr(Tls.of(tls))


def test_a_malformed_or_misplaced_token(monkeypatch):
    assert_rejected_silently(lambda: App(token=f"{TOKEN}é").submit("test"))
    monkeypatch.delenv("TASKMESH_CONNECTION_STRING")
    monkeypatch.setenv("TASKMESH_NODES", NODE)
    monkeypatch.setenv("TASKMESH_TOKEN_FILE", TOKEN)
    assert_rejected_silently(lambda: App().submit("test"))


def test_debug_logs_have_no_headers(caplog):
    caplog.set_level(logging.DEBUG)
    App().store.get("secrets", "key")
    assert_no_secret(caplog.text)
    assert "hpack" not in caplog.text


@pytest.mark.parametrize(
    ("url", "options"),
    [
        (STRING, {}),
        (f"{STRING};{STRING}", {}),
        (
            f"taskmesh://{NODE}?token={TOKEN}&"
            + "&".join(f"{k}={quote(v)}" for k, v in PEM_OPTIONS.items()),
            {},
        ),
        (f"taskmesh://{NODE}", {"token": TOKEN, **PEM_OPTIONS}),
        (f"taskmesh://{NODE}", {"token": TOKEN, "tls": Tls(CA, CERTIFICATE, KEY)}),
        ("taskmesh://", {"connection_string": STRING}),
    ],
    ids=["password", "several", "query", "options", "object", "string"],
)
def test_celerys_status_output(url, options):
    app = store.create(url, url, **options)
    app.conf.update(result_backend_transport_options=options, CUSTOM_URL=url)
    connection = app.connection()
    shown = [connection, connection.info(), connection.as_uri(), app.backend.as_uri()]

    assert_no_secret(repr(shown) + app.bugreport() + repr(app.conf.table()))
    assert connection.clone().connect()


def test_a_pickled_connection_keeps_its_token():
    assert TOKEN.encode() in pickle.dumps(Connection(STRING))


def test_a_workers_log_and_its_replies_to_flower(shell):
    options = {"token": TOKEN, "global_keyprefix": "secrets-", **PEM_OPTIONS}
    variables = {"BROKER": STRING, "BACKEND": STRING, "OPTIONS": json.dumps(options)}
    worker = shell.worker("-P solo -l debug", **variables)
    inspect = store.create(STRING, **options).control.inspect(timeout=WAIT_SECONDS, limit=1)

    replies = json.dumps([inspect.stats(), inspect.conf(), inspect.report()])

    assert replies.count(NODE) >= 3
    assert_no_secret(replies + worker.log.read_text())


@pytest.mark.parametrize(
    ("command", "code"),
    [
        ('taskmesh worker -A store --conection-string "$STRING" --key="$PEM"', 2),
        ('taskmesh worker -A "$STRING"', 1),
        ('taskmesh worker -A store -l "$TOKEN"', 1),
        ('taskmesh.celery -A "$STRING" worker', 2),
        ('taskmesh.celery -A store worker -c "$STRING"', 2),
        ('django taskmesh_worker --settings project "$STRING"', 2),
    ],
)
def test_a_commands_errors(shell, command, code):
    (shell.folder / "project.py").write_text('INSTALLED_APPS = ["taskmesh.django"]')
    output = shell.run(f"python -m {command}", code, STRING=STRING, TOKEN=TOKEN, PEM=KEY)
    assert "**" in output
    assert_no_secret(output.lower() + output)


DJANGO_PROGRAM = """
import os, sys, django
from django.conf import settings
from taskmesh import Tls

string, key = os.environ["TASKMESH_CONNECTION_STRING"], os.environ["PEM"]
tls = Tls(os.environ["CA"], os.environ["CERTIFICATE"], key)
del os.environ["TASKMESH_CONNECTION_STRING"]
settings.configure(
    INSTALLED_APPS=["taskmesh.django"],
    TASKMESH={"CONNECTION_STRING": string, "TLS": tls},
    BROKER_URL=string,
    SECRET_KEY="test",
    ROOT_URLCONF=(),
)
django.setup()
from django.test import RequestFactory
from django.views.debug import ExceptionReporter
from taskmesh.django import app

app.store.set("secrets", "key", "1")
request = RequestFactory().get("/", TASKMESH_CONNECTION_STRING=string, PEM=key)
try:
    app.submit("test", queue="not valid")
except Exception:
    reporter = ExceptionReporter(request, *sys.exc_info())
    print(reporter.get_traceback_html(), reporter.get_traceback_text(), app.config)
"""


def test_djangos_debug_page_and_error_email(shell):
    pem = {"CA": CA, "CERTIFICATE": CERTIFICATE, "PEM": KEY}
    output = shell.run('python -c "$PROGRAM"', PROGRAM=DJANGO_PROGRAM, **pem)
    assert f"taskmesh://:**@{NODE}" in output
    assert_no_secret(output)
