"""A model of the services that a saga calls."""

REVERSALS = {"refund", "release", "recall"}


class Provider:
    """A repeated idempotency key has no effect, and gets the first response, even after a refund."""

    def __init__(self) -> None:
        self._responses: dict[str, str] = {}
        self.history: list[str] = []
        #: The effects that have not been reversed, such as "charge book", by their IDs.
        self.effects: dict[str, str] = {}

    def knows(self, key: str) -> bool:
        return key in self._responses

    def call(self, action: str, subject: str, key: str) -> str:
        """The subject of a reversal is the ID of an effect."""
        if not self.knows(key):
            self.history.append(action)
            id = self._responses[key] = f"{action}_{len(self.history)}"
            if action not in REVERSALS:
                self.effects[id] = f"{action} {subject}"
            elif self.effects.pop(subject, None) is None:
                self.effects[id] = f"second {action} of {subject}"
        return self._responses[key]

    @property
    def state(self) -> list[str]:
        return sorted(self.effects.values())
