"""Data sets and their exact nearest neighbors by cosine distance."""

from dataclasses import dataclass

from benches.datasets import embeddings
from benches.datasets.embeddings import np

NEIGHBORS = 10
#: Rows are spread evenly over this many values of the filter column.
TAGS = 100
#: Vectors that are not in the table: the queries, and the rows that are inserted later.
HELD_OUT = 1000


@dataclass
class Dataset:
    """Unit vectors. A row's id is its position, and its tag is the id modulo TAGS."""

    title: str
    rows: np.ndarray
    held_out: np.ndarray

    def nearest(self, queries: int, tags: int) -> list[set[int]]:
        """The true neighbors of the first held-out vectors, among the rows with a tag below `tags`."""
        ids = np.flatnonzero(np.arange(len(self.rows)) % TAGS < tags)
        rows = self.rows if tags == TAGS else self.rows[ids]
        return [set(ids[np.argpartition(-scores, NEIGHBORS - 1)[:NEIGHBORS]].tolist())
                for batch in np.array_split(self.held_out[:queries], 20) for scores in batch @ rows.T]


def real(count: int) -> Dataset:
    """Sentence embeddings."""
    vectors = embeddings.load(count + HELD_OUT)
    return Dataset(f"{count:,} all-MiniLM-L6-v2 embeddings, {vectors.shape[1]} dimensions", vectors[:count], vectors[count:])


def generated(count: int, dimensions: int) -> Dataset:
    """Overlapping clusters near a 48-dimensional subspace. Uniform noise would have no neighbors worth finding."""
    rng = np.random.default_rng(1)
    centers, basis = rng.standard_normal((1000, 48), np.float32), rng.standard_normal((48, dimensions), np.float32)
    vectors = np.empty((count + HELD_OUT, dimensions), np.float32)
    for batch in np.array_split(vectors, 100):
        latent = rng.choice(centers, len(batch)) + 1.2 * rng.standard_normal((len(batch), 48), np.float32)
        batch[:] = latent @ basis + 2 * rng.standard_normal(batch.shape, np.float32)
        batch /= np.linalg.norm(batch, axis=1, keepdims=True)
    return Dataset(f"{count:,} generated vectors, {dimensions:,} dimensions", vectors[:count], vectors[count:])
