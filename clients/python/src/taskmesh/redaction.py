"""Removes tokens and private keys from text that people will read."""

import re

MASK = "**"

#: A URL is matched loosely, because a malformed one is the most likely to be shown.
URL = re.compile(r"""taskmesh://[^\s"'<>]*""", re.IGNORECASE)
URL_SECRETS = re.compile(
    r"""
      (?<=://:) (?: [^;]+(?=@) | (?!\d+\b)[^;]+ )   # a password, even if no host follows
    | (?<=:) (?!//) [^:@;]+ (?=@)                   # the password of a user
    | (?<=://) [^:@;]+ (?=@)                        # a password without its colon
    | (?: (?<=[?&;]token=) | (?<=[?&;]tls_key=) ) [^&;]+
    """,
    re.VERBOSE,
)
TOKEN = re.compile(r"taskmesh_[0-9a-f]{12}_[\w-]+", re.IGNORECASE)
#: A key ends at its last line, or at the next HTML tag if it was truncated.
PRIVATE_KEY = re.compile(r"-----BEGIN[^-<]{1,40}PRIVATE[^-<]{1,3}KEY-----[^-<]*(-----END[^-<]*-+)?")
KEY_LINE = re.compile(r"[A-Za-z0-9+/=]{16,}")


def redact(text: str) -> str:
    return URL.sub(lambda url: redact_url(url[0]), _without_literals(text))


def redact_url(url: str) -> str:
    """Unlike `redact`, it accepts several URLs, and one without a scheme."""
    return URL_SECRETS.sub(MASK, _without_literals(url))


def secrets_in(text: str) -> list[str]:
    """Returns what `redact` would mask. A key is split into lines, which quoting leaves intact."""
    passwords = [one for url in URL.findall(text) for one in URL_SECRETS.findall(url)]
    lines = [one for key in PRIVATE_KEY.finditer(text) for one in KEY_LINE.findall(key[0])]
    return [*TOKEN.findall(text), *passwords, *lines]


def _without_literals(text: str) -> str:
    return TOKEN.sub(MASK, PRIVATE_KEY.sub(MASK, text))
