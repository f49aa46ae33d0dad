"""Plays episodes against a model of a server, on a simulated clock."""

import heapq
import itertools
import math
import random
from collections import deque
from typing import NamedTuple

from pz_agents.models.throttle import AdaptiveLimit, Ticket


class Outcome(NamedTuple):
    seconds: float
    most_open: int
    longest_latency: float


def simulate(
    fixed=None,
    *,
    refuses_above=math.inf,
    serves=math.inf,
    draw=lambda rng: rng.uniform(1, 5),
    episodes=134,
    turns=20,
    seed=0,
):
    """Return how the episodes fare with a ``fixed`` limit, or with the adaptive one.

    The server works on ``serves`` requests at once, and queues the others. A refused request is
    repeated after half a second, then after twice as long each time.
    """
    rng, limit, order = random.Random(seed), AdaptiveLimit(), itertools.count()
    work = [[draw(rng) for _ in range(turns)] for _ in range(episodes)]
    waiting, queued, events = deque(range(episodes)), deque(), []
    refusals = [0] * episodes
    now = longest = 0.0
    count = served = most = 0

    def schedule(seconds, episode, ticket):
        heapq.heappush(events, (now + seconds, next(order), episode, ticket))

    while waiting or queued or events:
        while waiting and count < (fixed or limit.value):
            count += 1
            episode, ticket = waiting.popleft(), Ticket(now, count, timeout=120.0)
            limit.note_sent(ticket)
            if served + len(queued) >= refuses_above:
                ticket.is_overloaded = True
                schedule(0.01, episode, ticket)
            else:
                queued.append((episode, ticket))
        most = max(most, count)
        while queued and served < serves:
            served += 1
            episode, ticket = queued.popleft()
            schedule(work[episode].pop(), episode, ticket)
        now, _, episode, ticket = heapq.heappop(events)
        if ticket is None:
            waiting.append(episode)
            continue
        count -= 1
        if ticket.is_overloaded:
            schedule(min(0.5 * 2 ** refusals[episode], 8.0), episode, None)
            refusals[episode] += 1
        else:
            served, refusals[episode], ticket.latency = served - 1, 0, now - ticket.sent
            longest = max(longest, ticket.latency)
            if work[episode]:
                waiting.append(episode)
        limit.note_end(ticket, now, count)
    return Outcome(now, most, longest)
