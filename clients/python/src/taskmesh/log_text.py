"""Makes text fit into a log line or an error report."""

MAX_CHARACTERS = 4_096


def sanitize_text(text: str, length: int) -> str:
    """Truncates the text and replaces lone surrogates, so that it can be sent."""
    return text[:length].encode(errors="replace").decode()
