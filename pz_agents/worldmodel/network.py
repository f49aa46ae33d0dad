"""The world model: texts to latents, a transformer over latents and actions, four heads.

Tokens alternate: o_0 a_0 o_1 a_1 ... An observation's token predicts policy and value, an action's
token reward and the next latent. Attention reaches back over a fixed number of tokens, with a
learned bias for each distance in place of positions, so that a cache that slides is exact: running
a sequence at once or token by token gives the same numbers. Policy logits are products of the
observation with the embedded text of each command, so any list of commands can be ranked.

Rewards and values are categories: h(x) = sign(x) (sqrt(|x| + 1) - 1) + 0.001 x (Pohlen et al. 2018,
arXiv 1805.11593) squeezes scores of very different games into -50..50; a number between two atoms
is split over both (MuZero, appendix F). There is no label smoothing: it would pull every decoded
value towards 0.
"""

from typing import Literal

import torch
from pydantic import Field
from torch import nn
from torch.nn import functional

from pz_agents.config import Settings
from pz_agents.cpu.features import has_bfloat16
from pz_agents.models.size import is_worth_a_gpu
from pz_agents.worldmodel import kernels
from pz_agents.worldmodel.texts import BUCKETS, Bags
from pz_envs.errors import ConfigError

LatentNorm = Literal["layernorm", "simnorm"]

LIMIT = 50
ATOMS = 2 * LIMIT + 1
EPSILON = 0.001


class NetworkSettings(Settings):
    """The sizes of the model; the defaults are UniZero's for text."""

    embed: int = Field(default=512, ge=8)
    """Width of every token."""

    layers: int = Field(default=2, ge=1)
    """Transformer blocks."""

    heads: int = Field(default=8, ge=1)
    """Attention heads; must divide ``embed``."""

    context_steps: int = Field(default=4, ge=1)
    """How far a token sees back, in steps of one observation and one action."""

    dropout: float = Field(default=0.1, ge=0, lt=1)
    """Share of tokens, residuals and attention that is dropped while training."""

    latent_norm: LatentNorm = "layernorm"
    """``layernorm`` goes with a squared latent loss, ``simnorm`` (a softmax in each group of
    eight) with a group KL; the loss follows from this."""

    buckets: int = Field(default=BUCKETS, ge=64)
    """Buckets that the n-grams of texts are hashed into."""

    text_width: int = Field(default=0, ge=0)
    """Width of the vectors that replace the n-grams of observations; 0: n-grams. A run with a
    `text_encoder` takes that encoder's width."""

    unit_scale: bool = False
    """Normalise each text's mean of n-grams, and start the encoders and heads with weights that
    keep its scale. The model then tells similar states apart after far fewer updates."""

    distinct_ngrams: bool = False
    """Count each n-gram of a text once. Otherwise the words that a long list of commands repeats
    outweigh the room and the score."""

    @property
    def window(self) -> int:
        """Tokens that a token attends to, itself included."""
        return 2 * self.context_steps


class _Gelu(nn.Module):
    def forward(self, rows: torch.Tensor) -> torch.Tensor:
        return kernels.gelu(rows)


class _BagMeans(nn.EmbeddingBag):
    def forward(self, ids: torch.Tensor, offsets: torch.Tensor) -> torch.Tensor:  # type: ignore[override]
        return kernels.bag_means(self.weight, ids, offsets)


class Block(nn.Module):
    """A pre-norm transformer block with a learned bias for each head and distance."""

    def __init__(self, settings: NetworkSettings) -> None:
        super().__init__()
        width = settings.embed
        self.heads = settings.heads
        self.dropout = settings.dropout
        self.attention_norm = nn.LayerNorm(width)
        self.query_key_value = nn.Linear(width, 3 * width)
        self.project = nn.Linear(width, width)
        self.bias = nn.Parameter(torch.zeros(settings.heads, settings.window))
        self.mlp_norm = nn.LayerNorm(width)
        self.expand = nn.Linear(width, 4 * width)
        self.contract = nn.Linear(4 * width, width)

    def forward(
        self, tokens: torch.Tensor, present: torch.Tensor, needed: torch.Tensor
    ) -> torch.Tensor:
        """Return the needed tokens [M, E]; each sees the last ``window`` up to itself.

        Args:
            tokens: [N, E] the present ones, sequence after sequence.
            present: [B, T] true for the first tokens of each sequence, N in all.
            needed: [B, T] true for M of those.
        """
        batch, length = present.shape
        states = _unpack(self.query_key_value(self.attention_norm(tokens)), present)
        query, key, value = (
            part.view(batch, length, self.heads, -1).transpose(1, 2)
            for part in states.chunk(3, dim=-1)
        )
        seen = functional.scaled_dot_product_attention(
            query,
            key,
            value,
            attn_mask=self.mask(length).to(query.dtype),
            dropout_p=self.dropout if self.training else 0.0,
        )
        seen = self.project(_pack(seen.transpose(1, 2).flatten(2), needed))
        tokens = _pack(tokens, needed[present]) + dropout(seen, self.dropout, self.training)
        hidden = kernels.gelu(self.expand(self.mlp_norm(tokens)))
        return tokens + dropout(self.contract(hidden), self.dropout, self.training)

    def mask(self, length: int) -> torch.Tensor:
        """Return [heads, T, T] of biases, -inf outside the window."""
        window = self.bias.shape[1]
        place = torch.arange(length, device=self.bias.device)
        distance = place[:, None] - place[None, :]
        inside = (distance >= 0) & (distance < window)
        return torch.where(inside, self.bias[:, distance.clamp(0, window - 1)], -torch.inf)


class WorldModel(nn.Module):
    """The transformer with its text encoders and heads.

    Args:
        settings: sizes.
        text_width: of a frozen encoder's vectors, which stand in place of the n-grams of
            observations; 0: as ``settings.text_width`` says.

    Raises:
        ConfigError: heads do not divide the width, or groups of eight do not with ``simnorm``.
    """

    def __init__(self, settings: NetworkSettings | None = None, text_width: int = 0) -> None:
        super().__init__()
        self.settings = settings = settings or NetworkSettings()
        width = settings.embed
        if width % settings.heads or (settings.latent_norm == "simnorm" and width % 8):
            raise ConfigError(
                f"embed={width} must be a multiple of heads={settings.heads}, and of 8 with simnorm"
            )
        if text_width := text_width or settings.text_width:
            self.observation_features: nn.Module = nn.Linear(text_width, width)
        else:
            self.observation_features = _BagMeans(settings.buckets, width)
        self.observation_mlp = mlp(width, width)
        self.action_features = _BagMeans(settings.buckets, width)
        self.action_mlp = mlp(width, width)
        self.kind = nn.Parameter(torch.zeros(2, width))
        self.blocks = nn.ModuleList(Block(settings) for _ in range(settings.layers))
        self.final_norm = nn.LayerNorm(width)
        self.reward_head = mlp(width, ATOMS)
        self.latent_head = mlp(width, width)
        self.value_head = mlp(width, ATOMS)
        self.policy_head = mlp(width, width)
        self.policy_keys = nn.Linear(width, width, bias=False)
        self.apply(_initialise)
        if settings.unit_scale:
            heads = (self.policy_head[0], self.value_head[0], self.reward_head[0])
            for layer in (*self.observation_mlp, *self.action_mlp, *heads, self.policy_keys):
                if isinstance(layer, nn.Linear):
                    nn.init.normal_(layer.weight, std=width**-0.5)
        # First predictions: reward and value 0, policy uniform. The latent head is left alone: its
        # output is normalised, and the derivative of a norm at 0 is enormous.
        for head in (self.reward_head, self.value_head, self.policy_head):
            for parameter in head[-1].parameters():
                nn.init.zeros_(parameter)

    @property
    def device(self) -> torch.device:
        """Where the weights are; texts are brought there when they are encoded."""
        return self.kind.device

    def encode_observations(self, texts: Bags | torch.Tensor) -> torch.Tensor:
        """Return latents [N, E] of observations given as bags, or as a frozen encoder's vectors."""
        texts = texts.to(self.device)
        read = (
            self.observation_features(texts)
            if isinstance(texts, torch.Tensor)
            else self.observation_features(texts.ids, texts.offsets)
        )
        latents = self.normalise(self.observation_mlp(self._scaled(read)))
        return latents if isinstance(texts, torch.Tensor) else texts.spread(latents)

    def encode_observations_at(self, texts: Bags | torch.Tensor, at: torch.Tensor) -> torch.Tensor:
        """Return latents [..., E] of the observations at the places ``at`` [...]."""
        return functional.embedding(at, self.encode_observations(texts))

    def encode_actions(self, texts: Bags) -> torch.Tensor:
        """Return tokens [N, E] of commands."""
        texts = texts.to(self.device)
        return texts.spread(self.action_mlp(self.read_actions(texts)))

    def read_actions(self, texts: Bags) -> torch.Tensor:
        """Return the input of ``action_mlp`` for each bag, which is on the model's device."""
        return self._scaled(self.action_features(texts.ids, texts.offsets))

    def _scaled(self, read: torch.Tensor) -> torch.Tensor:
        return functional.layer_norm(read, read.shape[-1:]) if self.settings.unit_scale else read

    def normalise(self, latents: torch.Tensor) -> torch.Tensor:
        """Return latents as the model keeps them: of unit variance, or softmaxes in groups of 8."""
        if self.settings.latent_norm == "layernorm":
            return functional.layer_norm(latents, latents.shape[-1:])
        groups = latents.float().view(*latents.shape[:-1], -1, 8).softmax(-1)
        return groups.view(latents.shape).to(latents.dtype)

    def forward(
        self, latents: torch.Tensor, actions: torch.Tensor, needed: torch.Tensor | None = None
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Return what is known after each observation and after each action.

        Args:
            latents: [B, T, E] of observations.
            actions: [B, T, E] tokens of the commands that followed them.
            needed: [B, T, 2] which results, after the observation and after the action, will be
                read. The others are not computed and are 0. None: all.

        Returns:
            [B, T, E] after observations and [B, T, E] after actions, for the heads.
        """
        pairs = torch.stack([latents + self.kind[0], actions + self.kind[1]], dim=2)
        if needed is None:
            needed = torch.ones_like(pairs[..., 0], dtype=torch.bool)
        needed = needed.flatten(1)
        present = needed.flip(1).cumsum(1).flip(1) > 0
        tokens = dropout(_pack(pairs, present), self.settings.dropout, self.training)
        for block in self.blocks:
            tokens = block(tokens, present, needed if block is self.blocks[-1] else present)
        tokens = _unpack(self.final_norm(tokens), needed)
        return tokens[:, 0::2], tokens[:, 1::2]


def choose_device(setting: str, network: nn.Module) -> str:
    """Return the device of ``network`` that the setting `device` stands for on this machine."""
    if setting != "auto":
        return setting
    is_large = is_worth_a_gpu(sum(map(torch.numel, network.parameters())))
    return "cuda" if is_large and torch.cuda.is_available() else "cpu"


def device_names() -> list[str]:
    """Return the names of this machine's devices, e.g. ``cpu``, ``cuda`` and ``cuda:0``."""
    gpu = torch.accelerator.current_accelerator(check_available=True)
    if gpu is None:
        return ["cpu"]
    count = torch.accelerator.device_count()
    return ["cpu", gpu.type, *(f"{gpu.type}:{number}" for number in range(count))]


def product_dtype(device: str = "cpu") -> torch.dtype:
    """Return the type in which matrix products are quick: bfloat16 where the machine has it.

    A CPU without bfloat16 instructions emulates them, ten times slower than float32.
    """
    quick = (
        torch.cuda.is_bf16_supported(including_emulation=False)
        if device == "cuda"
        else device == "cpu" and has_bfloat16()
    )
    return torch.bfloat16 if quick else torch.float32


def dropout(tokens: torch.Tensor, share: float, training: bool) -> torch.Tensor:
    """Do what torch's dropout does; on the CPU, where drawing is slow, one draw decides four."""
    if not (training and share and tokens.is_cpu):
        return functional.dropout(tokens, share, training)
    bits = torch.empty(tokens.numel() // 4 + 1, dtype=torch.int64).random_(-(2**63), None)
    draws = bits.view(torch.int16)[: tokens.numel()].view_as(tokens).float()
    return tokens * draws.ge_((share - 0.5) * 2**16).div_(1 - share)


def _pack(tokens: torch.Tensor, mask: torch.Tensor) -> torch.Tensor:
    """Return [N, E] of [..., E] where ``mask`` is true; its gradient is quicker than indexing's."""
    rows, places = tokens.flatten(0, -2), mask.flatten().nonzero()[:, 0]
    return rows if len(places) == len(rows) else rows.index_select(0, places)


def _unpack(tokens: torch.Tensor, mask: torch.Tensor) -> torch.Tensor:
    """Return [B, T, E]: the tokens [N, E] where ``mask`` [B, T] is true, and 0 elsewhere."""
    zeros = tokens.new_zeros(mask.numel(), tokens.shape[1])
    return zeros.index_copy_(0, mask.flatten().nonzero()[:, 0], tokens).view(*mask.shape, -1)


def mlp(width: int, out: int) -> nn.Sequential:
    """Return two linear layers with a GELU between them."""
    return nn.Sequential(nn.Linear(width, width), _Gelu(), nn.Linear(width, out))


def _initialise(module: nn.Module) -> None:
    if isinstance(module, nn.Linear | nn.EmbeddingBag):
        nn.init.normal_(module.weight, std=0.02)
    if isinstance(module, nn.Linear) and module.bias is not None:
        nn.init.zeros_(module.bias)
    if isinstance(module, nn.EmbeddingBag):
        # A mean of n-grams has a small variance; the MLP behind it needs inputs of order one.
        nn.init.normal_(module.weight, std=1.0)


def transform(values: torch.Tensor) -> torch.Tensor:
    """Return h of each value."""
    return torch.sign(values) * (torch.sqrt(values.abs() + 1) - 1) + EPSILON * values


def inverse(scaled: torch.Tensor) -> torch.Tensor:
    """Return x for each h(x)."""
    root = torch.sqrt(1 + 4 * EPSILON * (scaled.abs() + 1 + EPSILON))
    return torch.sign(scaled) * (((root - 1) / (2 * EPSILON)) ** 2 - 1)


def two_hot(values: torch.Tensor) -> torch.Tensor:
    """Return each value as a distribution over the atoms: [...] to [..., ATOMS].

    Values beyond what the outermost atoms mean are clipped to them; a NaN stays one, so that the
    loss it is in is one too.
    """
    known = values.float().nan_to_num(nan=0.0)
    place = transform(known).clamp(-LIMIT, LIMIT) + LIMIT
    below = place.floor().clamp(max=ATOMS - 2)
    above_share = (place - below).unsqueeze(-1)
    index = below.long().unsqueeze(-1)
    target = torch.zeros(*values.shape, ATOMS, device=values.device)
    target.scatter_(-1, index, 1 - above_share)
    target.scatter_(-1, index + 1, above_share)
    return target.masked_fill(values.isnan().unsqueeze(-1), torch.nan)


def expectation(logits: torch.Tensor) -> torch.Tensor:
    """Return the value that logits over the atoms stand for: [..., ATOMS] to [...]."""
    atoms = torch.arange(-LIMIT, LIMIT + 1, dtype=torch.float32, device=logits.device)
    return inverse((logits.float().softmax(-1) * atoms).sum(-1))
