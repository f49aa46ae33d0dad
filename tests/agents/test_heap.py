"""Memory that loops reuse."""

import resource

from pz_agents.cpu.heap import reserve_frames


def test_deep_calls_map_no_new_frames():
    def descend(depth):
        return depth and descend(depth - 1)

    @reserve_frames
    def count_faults():
        before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
        for _ in range(1000):
            descend(400)
        return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

    assert min(count_faults() for _ in range(3)) < 1000
