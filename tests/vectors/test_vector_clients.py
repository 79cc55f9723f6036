"""Programs written for pgvector's Python package."""

import pytest

from harness import settings

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.once]


@pytest.fixture(autouse=True)
def packages(monkeypatch):
    """What scripts/setup has installed for tests."""
    monkeypatch.syspath_prepend(settings.PACKAGES)


def test_psycopg(server, database):
    import numpy as np
    import psycopg
    from pgvector import HalfVector
    from pgvector.psycopg import register_vector

    with psycopg.connect(server.dsn(database), autocommit=True) as connection:
        connection.execute("CREATE EXTENSION IF NOT EXISTS orochi")
        register_vector(connection)
        connection.execute("CREATE TABLE items (id bigserial PRIMARY KEY, embedding vector(3), half halfvec(3))")
        rows = [(np.array([1, 2, 3]), HalfVector([1, 2, 3])), (np.array([4, 5, 6]), None)]
        with connection.cursor().copy("COPY items (embedding, half) FROM STDIN WITH (FORMAT BINARY)") as copy:
            copy.set_types(["vector", "halfvec"])
            for row in rows:
                copy.write_row(row)
        connection.execute("CREATE INDEX ON items USING hnsw (embedding vector_l2_ops)")
        query = "SELECT id, embedding, half FROM items ORDER BY embedding <-> %s LIMIT 5"
        found = connection.execute(query, (np.array([4, 4, 4]),)).fetchall()
        assert [row[0] for row in found] == [2, 1]
        assert [row[1].to_list() for row in found] == [[4, 5, 6], [1, 2, 3]]
        assert found[0][2] is None and found[1][2] == HalfVector([1, 2, 3])


def test_psycopg2(server, database):
    import numpy as np
    import psycopg2
    from pgvector.psycopg2 import register_vector

    connection = psycopg2.connect(server.dsn(database))
    register_vector(connection)
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE items (embedding vector(2))")
        cursor.execute("INSERT INTO items VALUES (%s), (NULL)", (np.array([1.5, 2]),))
        cursor.execute("SELECT embedding, embedding <=> %s FROM items ORDER BY 2", (np.array([4, 3]),))
        first, last = cursor.fetchall()
    connection.close()
    assert first[0].to_list() == [1.5, 2] and 0 < first[1] < 0.1 and last == (None, None)


@pytest.mark.slow
def test_sqlalchemy(server, database):
    from pgvector.sqlalchemy import HALFVEC, VECTOR
    from sqlalchemy import Index, Integer, create_engine, func, select
    from sqlalchemy.orm import DeclarativeBase, Session, mapped_column

    class Base(DeclarativeBase):
        pass

    class Item(Base):
        __tablename__ = "items"
        id = mapped_column(Integer, primary_key=True)
        embedding = mapped_column(VECTOR(3))
        half = mapped_column(HALFVEC(3))
        __table_args__ = (Index("nearest", "embedding", postgresql_using="hnsw", postgresql_with={"m": 16, "ef_construction": 64},
                                postgresql_ops={"embedding": "vector_cosine_ops"}),)

    engine = create_engine(f"postgresql+psycopg2://postgres@127.0.0.1:{server.port}/{database}")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add_all([Item(id=1, embedding=[1, 2, 3], half=[3, 2, 1]), Item(id=2, embedding=[-1, 0, 1], half=[0, 0, 1])])
        session.commit()
        nearest = select(Item.id).order_by(Item.embedding.cosine_distance([0, 0, 2])).limit(1)
        assert session.scalars(nearest).all() == [1]
        assert session.scalars(select(Item.id).where(Item.half.l2_distance([3, 2, 1]) < 0.1)).all() == [1]
        assert session.scalar(select(func.avg(Item.embedding))) in ("[0,1,2]", [0, 1, 2])
    engine.dispose()


def test_sparse_and_bit_parameters(server, database):
    import psycopg
    from pgvector import Bit, SparseVector
    from pgvector.psycopg import register_vector

    with psycopg.connect(server.dsn(database)) as connection:
        register_vector(connection)
        sparse = SparseVector({0: 1.5, 99_999: -2}, 100_000)
        for form in "tb":
            query = f"SELECT %{form}::sparsevec, %{form} <~> B'110'"
            assert connection.execute(query, (sparse, Bit("011")), binary=form == "b").fetchone() == (sparse, 2)
