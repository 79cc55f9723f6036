"""langchain-postgres and LlamaIndex, unchanged, on an empty database. Their packages are large, so only `make vector-compat` runs this file."""

import asyncio

import pytest

from harness.vector_alias import ROOT, server_with_alias

TEXTS = ["red apple", "green pear", "blue whale", "grey seal"]
METADATA = [{"kind": kind} for kind in ("fruit", "fruit", "animal", "animal")]


@pytest.fixture(name="host")
def private_server(installation, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / ".build/vector-frameworks")
    with server_with_alias(installation) as server:
        yield server


def test_langchain_pgvector(host):
    from langchain_core.embeddings import DeterministicFakeEmbedding
    from langchain_postgres import PGVector

    def start():
        return PGVector(DeterministicFakeEmbedding(size=32), embedding_length=32, connection=f"postgresql+psycopg://postgres@127.0.0.1:{host.port}/postgres")

    ids = start().add_texts(TEXTS, METADATA)
    host.query("CREATE INDEX ON langchain_pg_embedding USING hnsw (embedding vector_cosine_ops)")
    check_langchain_store(start(), ids)


def test_langchain_pgvectorstore(host):
    from langchain_core.embeddings import DeterministicFakeEmbedding
    from langchain_postgres import Column, PGEngine, PGVectorStore
    from langchain_postgres.v2.indexes import HNSWIndex, HNSWQueryOptions, IVFFlatIndex, IVFFlatQueryOptions

    engine = PGEngine.from_connection_string(f"postgresql+asyncpg://postgres@127.0.0.1:{host.port}/postgres")
    for table, index, options in [("graph", HNSWIndex(), HNSWQueryOptions(ef_search=50)), ("lists", IVFFlatIndex(lists=2), IVFFlatQueryOptions(probes=2))]:
        engine.init_vectorstore_table(table, 32, metadata_columns=[Column("kind", "text")])
        store = PGVectorStore.create_sync(engine, DeterministicFakeEmbedding(size=32), table, metadata_columns=["kind"], index_query_options=options)
        ids = store.add_texts(TEXTS, METADATA)
        store.apply_vector_index(index)
        store.reindex()
        check_langchain_store(store, ids)


def check_langchain_store(store, ids):
    assert store.similarity_search(TEXTS[2], k=1)[0].page_content == TEXTS[2]
    assert {found.page_content for found in store.similarity_search(TEXTS[2], filter={"kind": "fruit"})} == set(TEXTS[:2])
    assert store.max_marginal_relevance_search(TEXTS[1], k=2)[0].page_content == TEXTS[1]
    store.delete(ids[:1])
    assert {found.page_content for found in store.similarity_search(TEXTS[0])} == set(TEXTS[1:])


@pytest.mark.parametrize("type_name", ["vector", "halfvec"])
def test_llamaindex(host, type_name):
    from llama_index.core.schema import TextNode
    from llama_index.core.vector_stores import MetadataFilter, MetadataFilters, VectorStoreQuery
    from llama_index.vector_stores.postgres import PGVectorStore

    def start():
        hnsw = {"hnsw_m": 16, "hnsw_ef_construction": 64, "hnsw_ef_search": 40, "hnsw_dist_method": f"{type_name}_cosine_ops"}
        return PGVectorStore.from_params(host="127.0.0.1", port=str(host.port), database="postgres", user="postgres", password="", embed_dim=2,
                                         hybrid_search=True, use_halfvec=type_name == "halfvec", hnsw_kwargs=hnsw)

    def query(**options):
        return VectorStoreQuery(query_embedding=[2, 1], similarity_top_k=1, **options)

    start().add([TextNode(id_=text, text=text, metadata=METADATA[n], embedding=[n, 1]) for n, text in enumerate(TEXTS)])
    assert host.query("SELECT FROM pg_indexes WHERE indexdef ~ 'USING hnsw'")
    store = start()
    assert store.query(query()).ids == asyncio.run(store.aquery(query())).ids == [TEXTS[2]]
    assert store.query(query(filters=MetadataFilters(filters=[MetadataFilter(key="kind", value="fruit")]))).ids == [TEXTS[1]]
    assert set(store.query(query(mode="hybrid", query_str="apple")).ids) == {TEXTS[0], TEXTS[2]}
    store.delete_nodes([TEXTS[2]])
    assert store.query(query()).ids == [TEXTS[3]]
    # LlamaIndex only logs errors during its setup.
    assert "ERROR" not in host.log_text()
