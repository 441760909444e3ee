"""The token that a client sends with each call."""

import os
import re
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from ..errors import RefusedError, invalid

#: What a header can carry.
PRINTABLE = re.compile(r"[ -~]+")


@dataclass(frozen=True)
class Token:
    #: The token, or the path of its file.
    source: str = field(repr=False)
    is_file: bool = False

    def read(self) -> str:
        """:raises RefusedError: if the token is malformed, or its file cannot be read"""
        name, text = "token", self.source
        if self.is_file:
            name = "TASKMESH_TOKEN_FILE"
            if not (os.path.isfile(text) and os.access(text, os.R_OK)):
                raise invalid(name, "must be the path of a readable file that contains the token")
            text = Path(text).read_text("utf-8-sig", errors="replace")
        if not (isinstance(text, str) and PRINTABLE.fullmatch(text.strip())):
            raise invalid(name, "is malformed: pass the token exactly as it was printed")
        return text.strip()


class Authorization:
    """Reads a token file for each call, because a replaced token can be revoked immediately."""

    def __init__(self, token: Token) -> None:
        self._token = token
        self._value = token.read()

    def headers(self) -> dict[str, str]:
        if self._token.is_file:
            # The file can be missing or empty while it is being replaced.
            with suppress(RefusedError, OSError):
                self._value = self._token.read()
        return {"authorization": f"Bearer {self._value}"}
