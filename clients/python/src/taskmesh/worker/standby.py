"""Keeps the channels to the nodes that have timed out, while the worker tries others.

After an outage, the worker can then use whichever node returns first. A slow link still connects,
and a slow node is spared further handshakes.
"""

import asyncio
from collections.abc import Callable, Sequence

from ..transport.channel import Channel

RETRY_SECONDS = 0.25


class StandbyChannels:
    """:param on_connected: called when a channel can be taken"""

    def __init__(self, on_connected: Callable[[], None]) -> None:
        self._on_connected = on_connected
        self._channels: dict[str, tuple[Channel, asyncio.Task[None]]] = {}
        #: Channels that were open when their node timed out.
        self._idle: dict[str, Channel] = {}
        #: From the latest welcome. Any other address may be a load balancer, which picks a node
        #: for each connection.
        self._node_addresses: Sequence[str] = ()

    @property
    def connected_address(self) -> str | None:
        channels = self._channels.items()
        return next((address for address, (channel, _) in channels if channel.is_open), None)

    def release(self, address: str, channel: Channel) -> None:
        """Closes a channel, unless it is the first to its address that can be used again."""
        is_first = address not in self._channels or self._channels[address][1].done()
        if channel.is_open and address in self._node_addresses:
            self._idle[address] = channel
        elif is_first and not channel.has_connected:
            self._channels[address] = channel, asyncio.create_task(self._connect(channel))
        else:
            channel.discard()

    def take(self, address: str) -> Channel | None:
        if (idle := self._idle.pop(address, None)) is not None and idle.is_open:
            return idle
        if address not in self._channels:
            return None
        channel, connecting = self._channels[address]
        may_be_node = not self._node_addresses or address in self._node_addresses
        if not (channel.is_open or (may_be_node and channel.connecting_seconds)):
            return None
        del self._channels[address]
        connecting.cancel()
        return channel

    def record_welcome(self, node_addresses: Sequence[str]) -> None:
        """The worker has found a node, and needs no other."""
        self._node_addresses = node_addresses
        self.close()

    def close(self) -> None:
        for channel, connecting in self._channels.values():
            connecting.cancel()
            channel.discard()
        for channel in self._idle.values():
            channel.close()
        self._channels.clear()
        self._idle.clear()

    async def _connect(self, channel: Channel) -> None:
        while (attempt := channel.connect()) is not None:
            if await asyncio.shield(attempt):
                break
            await asyncio.sleep(RETRY_SECONDS)
        self._on_connected()
