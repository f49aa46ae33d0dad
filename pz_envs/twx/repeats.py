"""The held-out games of TWC in one room that are equal, in version 1.1.0 of the engine.

TWC1's 100 test games have 44 different starts. A score stays the mean over the 100, as published
ones are. Intervals and counts take equal games as one. It is a table because packed stores keep
the ids of their tasks and not the texts.
"""

_EQUAL_GAMES = {
    (1, 10_000): (
        "3=64 4=77 5=12=19=30=71=93=94 6=73 8=27 9=86 11=15=32=49=62=95 13=89 14=35=75 "
        "16=21=39=79 18=96 20=22=59=67 23=66=84 25=52=55 26=80 28=56 31=57=65=78 36=91 38=72 "
        "40=74 42=90 45=99 47=81 54=63=70=98 61=69 76=83=88"
    ),
    (1, 20_000): (
        "0=56=66 1=25=61=91=97 2=45 3=55=69 4=63=87 5=14=84=89 6=16 8=13=57=70=90=96 9=17=73=92 "
        "10=19=27=58 12=60=75 18=33 21=39=59 22=36=46=79 23=68=77 24=71=86 26=65=80 28=99 30=85 "
        "32=35=52=53=62=94 34=47=83 43=49 44=74=93 48=64 51=78 54=76 72=98"
    ),
    (3, 10_000): ("5=19=71=93=94 11=15=32=49=62=95 12=30 16=39 31=65=78 35=75"),
    (3, 20_000): ("1=97 13=57=90 14=84 44=74"),
}
"""By the number of objects and the first seed of the fold."""

_ID = "twx/twc/numItemsToPutAway={},numLocations=1/{}"
_FIRST = {
    _ID.format(objects, seed + int(index)): _ID.format(objects, seed + int(group.split("=")[0]))
    for (objects, seed), groups in _EQUAL_GAMES.items()
    for group in groups.split()
    for index in group.split("=")
}


def first_equal_task(task_id: str) -> str:
    """Return the id of the first task that equals this one; for most tasks, its own."""
    return _FIRST.get(task_id, task_id)
