"""The games that jericho 3.3.1 supports, their story files, and where those come from.

All of it can be imported where jericho is not installed. A game is known by the md5 of its story
file, since every release is another game to the engine: scores are read from addresses that move.
Maximum scores are those that jericho's bindings give, but for Afflicted: its 75 are the
walkthrough's, and noting every violation on the same way gives 121.
"""

import hashlib
from dataclasses import dataclass
from pathlib import Path

from pz_envs import datasets
from pz_envs.errors import ConfigError, DataError, did_you_mean
from pz_envs.families import DataFile, Dataset

MIT_ZORK1_MD5 = "1d4606016ea58ee038da53d994392323"
"""Zork I release 119, which its owner published under the MIT licence; it stands in for zork1."""

# Short name, version of the story file, its md5, score of jericho's walkthrough, maximum, title.
_GAMES = """
905           z5 4c5067169b834d247a30bb08d1039896   1   1 9:05
acorncourt    z5 a61400439aa76f8faba3b8f01edd4a72  30  30 The Acorn Court
advent        z5 ee2242e155fd8910921b0f8e04019a3a 350 350 Adventure
adventureland z5 a42545bd17330ae5e6fed02270ccfb4a 100 100 Adventureland
afflicted     z8 064272be87de7106192b6fb743c4dfc4  75 121 Afflicted
anchor        z8 c043df8624e0e1e9fda92f1a74b6e402  99 100 Anchorhead
awaken        z5 9ba48c72d96ab3e7956a8570b12d34d6  50  50 The Awakening
balances      z5 f2cb8f94a7e8df3b850a758da26fa387  50  51 Balances
ballyhoo      z3 5d54e326815b0ed3aff8efb8ff02ef2f 200 200 Ballyhoo
curses        z5 f06a42a29a5a4e6aa70958c9ae4c37cd 450 550 Curses
cutthroat     z3 216eeeba1c8017a77343dc8482f6f185 250 250 Cutthroats
deephome      z5 5e56a6e5cdeecded434a8fd8012fc2c6 300 300 Deephome
detective     z5 822655c9be83e292e06d3d3b1d6a9734 360 360 Detective
dragon        z5 96d314997e5d3a5a793c83845977d44d  25  25 Dragon Adventure
enchanter     z3 ad3cdea88d81033fe29167688bd98c31 400 400 Enchanter
enter         z5 4c48ba2c5523d78c5f7f9b7809d16b1d  20  20 The Enterprise Incidents
gold          z5 f275ddf32ce8a9e744d53c3b99c5a658 100 100 Goldilocks is a FOX!
hhgg          z3 6666389f60e0c8e4ceb08242a263bb52 400 400 The Hitchhiker's Guide to the Galaxy
hollywood     z3 1ea91a064941a3f612b20833f0a47df7 150 150 Hollywood Hijinx
huntdark      z5 253b02c8012710577085b9fd3a155cb7   1   1 Hunter, in Darkness
infidel       z3 425fa66869309d7ed7f8ef04a492fbb7 400 400 Infidel
inhumane      z5 84d3ce7ccfafb873736490811a0cc78c  90  90 Inhumane
jewel         z5 1eef9c0fa009ca4adf4872cfc5249d45  90  90 The Jewel of Knowledge
karn          z5 ec55791be814db3663ad1aec0d6b7690 170 170 Return to Karn
library       z5 daf57133d346442b983bd333fb586cc4  30  30 All Quiet on the Library Front
loose         z5 31a0c1e360dce94aa5bece5240691d17  50  50 Mother Loose
lostpig       z8 aaf0b90fbb31717481c02832bf412070   6   7 Lost Pig
ludicorp      z5 646a63307f77dcdcd011f330277ae262 150 150 The Ludicorp Mystery
lurking       z3 5f42ff092a2f30471ae98150ef4da2e1 100 100 The Lurking Horror
moonlit       z5 bf75b9651cff0e2d04302f19c443588e   1   1 The Moonlit Tower
murdac        z5 570179d4f21b2f600862dbffbb5afc3e 249 250 Monsters of Murdac
night         z5 72125f159cccd581786ac16a2828d4e3  10  10 Night at the Computer Center
omniquest     z5 80ea198bca425b6d819c74bfa854236e  50  50 OMNIQuest
partyfoul     z8 d221daa82708c4e54447f1a884c239ef   1   1 Party Foul
pentari       z5 f24c6863468823b744e910ccfe997c6d  70  70 Pentari: First Light
planetfall    z3 6487dc814b280f5603c53155de378d27  80  80 Planetfall
plundered     z3 6ae4fd54b7e55675ec7e54ec4dd26462  25  25 Plundered Hearts
reverb        z5 be6d5fa9587a079782b64739e629461f  50  50 Reverberations
seastalker    z3 ee339dbdbb0792f67e20bd71bafe0ea5 100 100 Seastalker
sherbet       z5 53bf7a60017e06998cc1542cf35f76fa   -  30 The Meteor, the Stone and a \
Long Glass of Sherbet
sherlock      z5 35240654d83f9e7073973d338f9657b8 100 100 Sherlock: The Riddle of the Crown Jewels
snacktime     z8 0ff228d12d7cb470dc1a8e9a5151769b  50  50 Snack Time!
sorcerer      z3 20f1468a058d0a6de016ae70022e651c 400 400 Sorcerer
spellbrkr     z3 7a92ce19a39bedd970d0f1e296981f71 600 600 Spellbreaker
spirit        z5 808039c4e9554bdd15d7793539b3bd97 250 250 Spiritwrak
temple        z5 22a0ddac6be15540616c10f1007197f3  35  35 The Temple
theatre       z5 33dcc5085acb290d1817e07653c13480  47  50 Theatre
trinity       z4 3bf1a444a1fc2057130ecb9806117233 100 100 Trinity
tryst205      z5 fc65ad8d4588da92fd39871f6f7463db 350 350 Tryst of Fate
weapon        z5 c632204be3849d6c5bb6f4eb5aca3cc0   1   1 The Weapon
wishbringer   z3 87ed53d854f7e57c36106fca3b9cf5a6 100 100 Wishbringer
yomomma       z8 5b10162a7a134e7b4c381ecedfb4bc44  34  35 Raising the Flag on Mount Yo Momma
zenon         z5 631cc926b4251f5a5f646d3a6bdac8c6  20  20 Escape from the Starship Zenon
zork1         z5 b732a93a6244ddd92a9b9a3e3a46c687 350 350 Zork I
zork2         z5 5bcd91ee055e9bd42812617571be227b 400 400 Zork II
zork3         z5 ffda9ee2d428fa2fa8e75a1914ff6959   7   7 Zork III
ztuu          z5 d8e1578470cbc676e013e03d72c93141 100 100 Zork: The Undiscovered Underground
"""

# Of the games whose counter does not begin at 0.

# jericho knows only one of Lost Pig's two victories, and takes Planetfall's last room for one.
_VICTORIES = {"lostpig": "Grunk bring pig back to farm", "planetfall": "We are eternally grateful"}

_STORIES_URL = (
    "https://raw.githubusercontent.com/BYU-PCCL/z-machine-games/bfd7544/jericho-game-suite/"
)
_MIT_ZORK1_URL = (
    "https://raw.githubusercontent.com/historicalsource/zork1/"
    "97b7b3d68c075dd9af7da499c3e9690ada3471fd/"
)

# Story files that BYU-PCCL/z-machine-games publishes and jericho supports: name, sha256.
_STORY_HASHES = """
905.z5 0f41ff7811668e236060b399ced1cd0481c1bb624a8876fc7e16dc58816f1ecb
acorncourt.z5 7b13c904bf7608fa0de902ce7ecd5fcd0e026f293fc67baa87b99a35a3190c9e
advent.z5 6179b5d5b17d692ec83fe64101ff8e4092390166c2b05063e7310eb976b93ea0
adventureland.z5 ca19b493a8190382a95b15c7645480ef467207ecaa0b446525f0328b89996777
afflicted.z8 5c3da938c7abde6a8a79d05c3b5e56bbfc5e905be65ef12ab0d6e78619527ca4
anchor.z8 c2f28a4ddd9367c260946926a33c73a4b0cc38b1f327646cc1202182a28a10ff
awaken.z5 0d50527323fabb6485abeb1043f2b2786c66b215936c79ca187cb662850ff9d1
balances.z5 10e717578f85200c6aadc8149d95e43f7b6c09fb473770d309a0d6afe3b29538
curses.z5 330100bf1c1ab8ed64065ceb58145ebb87cb6faef5b331fbc6684be4f14fe7da
deephome.z5 fdae5bd090fda6fc1b0390051531190968e04355060153ad5b2ab6b75a387b31
detective.z5 f6b0b9b5f4ff8890ab481b11e63ea18350b43640c88a9b8c23d6a2b269f9a040
dragon.z5 9f7d54f7c18ce07ec1c6eab7d5c2176f3562d46ffd2357f6d6cfc48a6fa683a8
enter.z5 4ff9a6206302fb775fae477e8e4c2f37d983cd771df9c3c92b80f12dbe397cfc
gold.z5 8fd863cfd601e227251daf4d985ba0c6db0f942ec256f09a3c9a81b995ace7c5
huntdark.z5 6197d094b3dff1118a1e130bb59deacb30c644610980881f8e66b854d6e2ccef
inhumane.z5 931b0be04ed43ca9791a809d567cba7ee27dc027f44a603f27e6180df938cf51
jewel.z5 59f600b6e55e7cf0b55edd8145fa80202b0b85d3c1eef9989796926962f21bd2
karn.z5 99cfd10988a2307c9cfbe17d0ac34f5d430d2086f2666355274e1c39c35dc1d0
library.z5 b3665eaf5e30520355a1f07657ffbd69e967ecb53942f86913d044e65fa30e11
loose.z5 a28b241778534c4d84749fb2192ba635269daaff7c20e8ed0fd30d85cfe4da96
lostpig.z8 7bffe25e933aa22a2b1e9bfc8073bee5687d79a70394da19e50bfed5755368c4
ludicorp.z5 b903da4b2f97117bea7814259a9df56d1e9b0f95d548c3a211dde2455e1fe2c8
moonlit.z5 6a3b57a3df1ffd4b72b5d7da17b31fde3db93a7640d6a94ddab249b07a7d71ef
murdac.z5 0dd018b9714356253cdf1c0e0a0269132a1c44d49a26c083a0964362fff87000
night.z5 134081ad18cf4c0fd643af8e7cd9a620955e45104ea4e1a96f70bb79745617d4
omniquest.z5 1c905ffce496afe702c04453c4abd0ab01e272afd138b87c7e0ebaed4d8accd0
partyfoul.z8 661d4a746b9a591579b125639e383dd80c99f20386386e847628423b8c2bb27f
pentari.z5 bbc8b30fa17089166698ed22740ab15be179babebec5252d07eb5260f1aa1316
reverb.z5 ed1b0f4d878c97d3a13c825313020b9c304e1a1db9e1b6ec0165ccf49a657c1f
snacktime.z8 04a681d20ce2701762eeb5adc1aace13d389d2319faaf9c497b9d9ca0eebff76
spirit.z5 258199e5fb7b494d3c6e60cc4fbe466b08f729e90a06753db49f4af7bfdca2d5
temple.z5 7378f6ce08153beb2f75b05054b70c4c4589a34c4f6f6295349115359dfb326f
theatre.z5 0fc8bdbfe929585cd0bb35883f511af5a61053f7fc8dfabdb32c7f10de5b7d80
tryst205.z5 37165a8a8a10949aa8005d57be2c4f686ea90ceceffb6c75d37ba8e1641ad51d
weapon.z5 eac87c5a94ef68b443a163015155589f9df50163291e47fe4263309303509030
yomomma.z8 d5e0a7e03709efe58989204f5e32052ded896be876c13b798ec01f97930d4d88
zenon.z5 cebb8710f287c9ae70cdbda0e04eb7b81f1740f041de0a0964cd8e28996ad439
zork1.z5 0ae5ac229e79094ff368b6669356444af0f35e21d862a1baaa546989085c15fd
zork2.z5 abf145d22371f825f13388587d92632bcde90582698f774b896b123a90e1fb1e
zork3.z5 dce7e6f757fb8379dea9da9c13cdda5412ba03fa9b70d79fb6b8c7faf5970692
"""

STORIES = Dataset(
    "jericho",
    "Z-machine story files that jericho supports (BYU-PCCL/z-machine-games at bfd7544)",
    "jericho",
    "each author's own: mostly freeware, zork1-3 proprietary (Infocom, now Microsoft)",
    tuple(
        DataFile(name, digest, _STORIES_URL + name)
        for name, digest in map(str.split, _STORY_HASHES.strip().splitlines())
    ),
)
MIT_ZORK1 = Dataset(
    "zork_mit",
    "Zork I release 119 (historicalsource/zork1 at 97b7b3d)",
    "jericho/zork_mit",
    "MIT, (c) 2025 Microsoft",
    (
        DataFile(
            "zork1.z3",
            "37084966477dff679282de42974b2077156b1bd68fad92a65d4ea94d8eb64d79",
            _MIT_ZORK1_URL + "COMPILED/zork1.z3",
        ),
    ),
)

_UNITS = {3: 2, 4: 4, 5: 4, 8: 8}
"""Bytes in a unit of the length that a header gives, by version of the Z-machine."""
_OTHER_FORMATS = {
    b"FORM": "a Blorb container; take the Z-code out of it",
    b"Glul": "a Glulx story, which jericho cannot run",
}


@dataclass(frozen=True, slots=True)
class Game:
    """One game: its short name, title, story file and what its score can be.

    ``expert_score`` is what the walkthrough reaches that jericho bundles; None without one.
    ``won`` is what the game says at every victory and at no other ending, where jericho's own test
    is wrong.
    """

    name: str
    title: str
    md5: str
    file: str
    max_score: int
    expert_score: int | None
    won: str | None = None

    @property
    def has_walkthrough(self) -> bool:
        """Whether jericho bundles a walkthrough."""
        return self.expert_score is not None

    @property
    def camel(self) -> str:
        """The game's part of its id, as in ``pz/Zork1-v0``."""
        return self.name.capitalize()

    @property
    def accepted(self) -> tuple[str, ...]:
        """The md5 of each story file that is played, the first that is here."""
        return (self.md5, MIT_ZORK1_MD5) if self.name == "zork1" else (self.md5,)


def _read_game(line: str) -> Game:
    name, version, md5, expert_score, max_score, title = line.split(maxsplit=5)
    return Game(
        name,
        title,
        md5,
        f"{name}.{version}",
        int(max_score),
        None if expert_score == "-" else int(expert_score),
        won=_VICTORIES.get(name),
    )


GAMES: tuple[Game, ...] = tuple(map(_read_game, _GAMES.strip().splitlines()))
"""Every supported game, by name."""


def find_game(name: str) -> Game:
    """Return the game called ``name``.

    Raises:
        ConfigError: there is none; the message names the nearest.
    """
    for game in GAMES:
        if game.name == name:
            return game
    names = [game.name for game in GAMES]
    raise ConfigError(
        f"No game `{name}`.{did_you_mean(name, names)} jericho supports: {', '.join(names)}"
    )


def find_story(game: Game, story: Path | str | None = None) -> tuple[Path, str]:
    """Return path and md5 of a game's story, checked before an interpreter sees a byte of it.

    The interpreter answers a bad file by ending the whole process, and an unknown one by a score
    of 0 for ever, so a file is accepted only when its md5 is one that the game's bindings fit.

    Args:
        game: whose story.
        story: a path; without one, the data folders are searched by md5, and zork1 falls back on
            the MIT-licensed release 119.

    Raises:
        DataError: no such file is here, it cannot be read, is damaged, or is another game or
            release.
    """
    paths = map(datasets.find_story, game.accepted) if story is None else (Path(story),)
    path = next(filter(None, paths), None)
    if path is None:
        raise DataError(how_to_get(game))
    try:
        data = path.read_bytes()
        str(path).encode("utf-8")
    except (OSError, UnicodeEncodeError, ValueError) as error:
        raise DataError(f"cannot read the story file {str(path)!r}: {error}") from error
    md5 = hashlib.md5(data).hexdigest()
    if md5 in game.accepted:
        return path.resolve(), md5
    problem = _header_problem(data) or "it is another game or another release"
    raise DataError(
        f"{path} is not a story file that can be used here: {problem}. Its md5 is {md5}; "
        f"needed: {' or '.join(game.accepted)}"
    )


def how_to_get(game: Game) -> str:
    """Return a sentence that says that a game's story is not here, and how to get it."""
    if game.name == "zork1":
        return (
            "No story file for Zork I is here. "
            "Get the MIT-licensed release: pz-envs data get zork_mit"
        )
    if any(file.name == game.file for file in STORIES.files):
        return (
            f"The story file {game.file} is not here. Get it: pz-envs data get jericho/{game.file}"
        )
    return (
        f"The story file {game.file} is not here, and pz knows no free source. Put your own copy "
        f"(md5 {game.md5}) into {datasets.download_root() / 'jericho'}"
    )


def _header_problem(data: bytes) -> str | None:
    """Return what the header says is wrong with a story file, or None."""
    if not data:
        return "it is empty"
    if data[:4] in _OTHER_FORMATS:
        return f"it is {_OTHER_FORMATS[data[:4]]}"
    if data[0] not in _UNITS:
        return f"its first byte is {data[0]}, where Z-machine versions 3, 4, 5 and 8 are supported"
    if len(data) < 64:
        return f"it has {len(data)} bytes, fewer than a header's 64"
    length = int.from_bytes(data[0x1A:0x1C], "big") * _UNITS[data[0]]
    if length > len(data):
        return f"it is truncated: {len(data)} bytes of the {length} that its header announces"
    return None
