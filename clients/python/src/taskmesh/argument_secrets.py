"""Keeps the secrets in a command's arguments out of its errors.

argparse, click and tracebacks all quote arguments, whole or in part, so the stream is filtered.
"""

import re
import sys
from typing import Any, TextIO

from .redaction import MASK, secrets_in


def mask_in_stderr() -> None:
    secrets = {secret for argument in sys.argv[1:] for secret in secrets_in(argument)}
    if secrets:
        sys.stderr = _MaskedStream(sys.stderr, secrets)


class _MaskedStream:
    def __init__(self, stream: TextIO, secrets: set[str]) -> None:
        self._stream = stream
        longest_first = sorted(secrets, key=len, reverse=True)
        self._secrets = re.compile("|".join(map(re.escape, longest_first)), re.IGNORECASE)

    def write(self, text: str) -> int:
        self._stream.write(self._secrets.sub(MASK, text))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
