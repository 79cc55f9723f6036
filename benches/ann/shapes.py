"""Generated data of many shapes. Each function returns `n` vectors in the order in which they are loaded."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from benches.datasets.embeddings import np

Rng: TypeAlias = np.random.Generator
Generate = Callable[[Rng, int], np.ndarray]


@dataclass
class Shape:
    generate: Generate
    type_name: str


SHAPES: dict[str, Shape] = {}


def shape(type_name: str = "vector") -> Callable[[Generate], Generate]:
    def register(generate: Generate) -> Generate:
        SHAPES[generate.__name__] = Shape(generate, type_name)
        return generate
    return register


def mixture(rng: Rng, n: int, dimensions: int, clusters: int, spread: float, in_order: bool = False) -> np.ndarray:
    members = rng.integers(clusters, size=n)
    return rng.normal(size=(clusters, dimensions))[np.sort(members) if in_order else members] + spread * rng.normal(size=(n, dimensions))


@shape()
def gaussian(rng: Rng, n: int) -> np.ndarray:
    return rng.normal(size=(n, 128))


@shape()
def uniform(rng: Rng, n: int) -> np.ndarray:
    return rng.random((n, 24))


@shape()
def offset(rng: Rng, n: int) -> np.ndarray:
    return 100 + rng.normal(size=(n, 48))


@shape()
def low_rank(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 20, 30, 1) @ rng.normal(size=(20, 200)) + rng.normal(size=(n, 200))


@shape()
def narrow_cone(rng: Rng, n: int) -> np.ndarray:
    return low_rank(rng, n)[:, :128] + 40 * rng.normal(size=128)


@shape()
def clusters(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 64, 50, 0.3)


@shape()
def tight_clusters(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 128, 20, 0.003)


@shape()
def sorted_clusters(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 40, 40, 0.02, in_order=True)


@shape()
def near_duplicates(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 48, n // 15, 0.001)


@shape()
def duplicates(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 48, n // 4, 0)


@shape()
def price_curves(rng: Rng, n: int) -> np.ndarray:
    return np.where(np.arange(n) < n // 3, 100, 5000)[:, None] + rng.normal(size=(n, 48)).cumsum(axis=1)


@shape()
def gps_routes(rng: Rng, n: int) -> np.ndarray:
    starts = rng.uniform(-80, 80, (6, 1, 2))[rng.integers(6, size=n)] + rng.normal(0, 0.02, (n, 1, 2))
    return (starts + rng.normal(0, 0.001, (n, 32, 2)).cumsum(axis=1)).reshape(n, 64)


@shape()
def drift(rng: Rng, n: int) -> np.ndarray:
    return np.linspace(0, 300, n)[:, None] * rng.normal(size=48) + rng.normal(size=(n, 48))


@shape()
def random_walk(rng: Rng, n: int) -> np.ndarray:
    return rng.normal(size=(n, 130)).cumsum(axis=0)


@shape()
def shrinking(rng: Rng, n: int) -> np.ndarray:
    return np.logspace(3, -3, n)[:, None] * mixture(rng, n, 40, 5, 0.5)


@shape()
def unscaled_features(rng: Rng, n: int) -> np.ndarray:
    return np.hstack([rng.integers(5, size=(n, 1)) * 1e4, rng.random((n, 39)) * np.logspace(1, -2, 39)])


@shape()
def heavy_tails(rng: Rng, n: int) -> np.ndarray:
    return rng.standard_cauchy((n, 40))


@shape()
def counts(rng: Rng, n: int) -> np.ndarray:
    return rng.poisson(rng.gamma(0.2, 1, (20, 160))[rng.integers(20, size=n)])


@shape()
def plane(rng: Rng, n: int) -> np.ndarray:
    return rng.random((n, 2)) @ rng.normal(size=(2, 64))


@shape()
def places(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 3, 60, 0.01, in_order=True)


@shape("halfvec")
def half_clusters(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 65, 8, 0.02).astype(np.float16)


@shape("sparsevec")
def growing_documents(rng: Rng, n: int) -> np.ndarray:
    frequencies = rng.gamma(0.3, 1, (20, 2000)) / np.arange(5, 2005)
    lengths = np.geomspace(10, 200, n) * rng.lognormal(0, 0.7, n)
    words = rng.multinomial(3 + lengths.astype(int), (frequencies / frequencies.sum(axis=1, keepdims=True))[rng.integers(20, size=n)])
    return words * np.log(n / (1 + (words > 0).sum(axis=0)))


@shape("sparsevec")
def baskets(rng: Rng, n: int) -> np.ndarray:
    return (rng.random((n, 1000)) < 0.02) * rng.random((n, 1000))


@shape("bit")
def fingerprints(rng: Rng, n: int) -> np.ndarray:
    return mixture(rng, n, 256, 30, 2) > 1
