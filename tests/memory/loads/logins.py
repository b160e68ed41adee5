"""A load of logins, which wait for the hashing of their passwords."""

import asyncio
import math

import messages
from messages import AUTH, field
from trial import Trial
from wire import Outcome

from . import shares
from .shares import FACTOR

ROOT_LOGIN = field(1, b"root") + field(2, b"password")


async def logins(trial: Trial) -> None:
    await trial.peer.call(AUTH + "UserAdd", ROOT_LOGIN)
    await trial.peer.call(AUTH + "RoleAdd", field(1, b"root"))
    await trial.peer.call(AUTH + "UserGrantRole", field(1, b"root") + field(2, b"root"))
    await trial.peer.call(AUTH + "AuthEnable", b"")
    token = messages.string(await trial.peer.call(AUTH + "Authenticate", ROOT_LOGIN), 2).decode()
    trial.credentials["token"] = token
    await trial.member.call(messages.RANGE, messages.key(b"none"), token=token)

    opened = await trial.connect(400)
    wrong = field(1, b"root") + field(2, b"mistaken")
    each = math.ceil(FACTOR * shares.WAITING_LOGINS / len(opened))
    calls = []
    for connection in opened:
        calls += [connection.request(AUTH + "Authenticate", wrong) for _ in range(each)]
        await asyncio.sleep(0)
    await asyncio.gather(*(connection.flush() for connection in opened))
    await trial.hold()
    trial.count_calls(calls)
    trial.require(any("too many" in call.error or call.outcome is Outcome.CLOSED for call in calls), "the queue was full")
    trial.disconnect()
    await trial.peer.call(AUTH + "AuthDisable", b"", token=token)
    trial.credentials.clear()
