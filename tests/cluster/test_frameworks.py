"""Django and Alembic work through every node as they do on a plain server, for an ordinary role that logs in with SCRAM."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from harness import rollups, settings
from harness.cluster import Cluster
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
PACKAGES = os.environ.get("OROCHI_PYTHON_DIR") or str(Path(__file__).resolve().parents[2] / ".build" / "python")
NODES = ("default", "node2", "node3")
PASSWORD = "only-the-client-knows"


@pytest.fixture(scope="module")
def databases(installation):
    """Port and database of each node, and of a database without the extension."""
    cluster = Cluster(installation, scram=True)
    try:
        first = cluster.start().servers[0]
        first.create_database("plain", extension=False)
        cluster.query(f"CREATE ROLE app LOGIN PASSWORD '{PASSWORD}'")
        for database in ("plain", cluster.database):
            first.query("GRANT CREATE ON SCHEMA public TO app; CREATE SCHEMA ledger AUTHORIZATION app", database=database)
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(PACKAGES)
            patch.syspath_prepend(Path(__file__).parent)
            yield {"plain": (first.port, "plain")} | {node: (server.port, cluster.database) for node, server in zip(NODES, cluster.servers, strict=True)}
        assert not cluster.disasters()
    finally:
        cluster.destroy()


def migrate(database, target):
    from django.core.management import call_command

    call_command("migrate", "shop", target, database=database, verbosity=0)


@pytest.fixture(scope="module")
def shop(databases):
    """The models of the application, after all its migrations."""
    import django
    import django.conf
    import django.db

    login = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "USER": "app", "PASSWORD": PASSWORD}
    django.conf.settings.configure(INSTALLED_APPS=["shop"], DEFAULT_AUTO_FIELD="django.db.models.BigAutoField", LOGGING_CONFIG=None,
                                   DATABASES={alias: {**login, "PORT": port, "NAME": name} for alias, (port, name) in databases.items()})
    django.setup()
    for database in ("plain", "default"):
        migrate(database, "0003")
    from shop import models

    yield models
    django.db.connections.close_all()


def use_shop(shop, database):
    """Yields what the application observes, except generated keys."""
    from django.db import IntegrityError, connections, transaction
    from django.db.models import Count, F, OuterRef, Subquery, Sum

    countries, customers, accounts, purchases = (model.objects.using(database) for model in (shop.Country, shop.Customer, shop.Account, shop.Purchase))
    yield [countries.get_or_create(code=code, defaults={"name": code.upper()})[1] for code in ("de", "pe", "de")]
    places = countries.bulk_create([shop.Country(code="pe", name="Peru"), shop.Country(code="jp", name="Japan")],
                                   update_conflicts=True, unique_fields=["code"], update_fields=["name"])
    people = customers.bulk_create(shop.Customer(name=f"c{i:02}", country_id=places[i % 2].pk) for i in range(12))
    people += customers.bulk_create(shop.Customer(pk=-i, name=f"d{i:02}", country_id=places[0].pk) for i in range(1, 9))
    yield [accounts.get_or_create(customer=person, defaults={"balance": 10})[1] for person in people + people[:2]]
    for count in (2, 3):
        purchases.bulk_create((shop.Purchase(customer_id=person.pk, number=n, total=i * count + n) for i, person in enumerate(people) for n in range(count)),
                              update_conflicts=True, unique_fields=["customer", "number"], update_fields=["total"])
    yield purchases.update_or_create(customer=people[3], number=1, defaults={"total": 99})[1]

    migrate(database, "0002")
    migrate(database, "0003")
    introspection = connections[database].introspection
    with connections[database].cursor() as cursor:
        yield {table: introspection.get_constraints(cursor, table) for table in introspection.table_names()}

    with transaction.atomic(database):
        for account in accounts.select_for_update().select_related("customer").filter(customer__name__lt="c06").order_by("customer__name"):
            account.balance = F("balance") + 5
            account.save()
        yield accounts.select_for_update(nowait=True).get(pk=people[0].pk).balance
        yield customers.select_for_update(skip_locked=True).order_by("name").first().name
    for i, person in enumerate(people):
        person.tags = {"level": i % 3}
    yield customers.bulk_update(people, ["tags"])
    yield purchases.filter(customer__country__code="jp", customer__tags__level=1).update(total=F("total") * 2)
    yield list(countries.annotate(n=Count("customer", distinct=True), sum=Sum("customer__purchase__total")).order_by("code").values_list("name", "n", "sum"))
    largest = Subquery(purchases.filter(customer=OuterRef("pk")).order_by("-total").values("total")[:1])
    yield list(customers.annotate(largest=largest).order_by("name").values_list("name", "largest", "account__balance").iterator(chunk_size=7))

    for key in range(1, 7):
        for values in ({"customer_id": -key}, {"customer_id": -100 - key}, {"customer_id": -key, "balance": -1}):
            with pytest.raises(IntegrityError) as raised, transaction.atomic(database):
                accounts.create(**values)
            error = raised.value.__cause__.diag
            yield error.message_primary, error.table_name, error.constraint_name
    yield customers.all().delete(), countries.all().delete()


@pytest.mark.slow
@pytest.mark.parametrize("node", NODES)
def test_django(shop, node):
    assert list(use_shop(shop, node)) == list(use_shop(shop, "plain"))


def ledger(version):
    """SQLAlchemy's description of two tables. Each version changes a foreign key, a type, a column and an index."""
    import sqlalchemy as sa

    metadata = sa.MetaData()
    sa.Table("tenant", metadata, sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.String(10 + version)))
    sa.Table("entry", metadata, sa.Column("tenant_id", sa.ForeignKey("tenant.id", ondelete="CASCADE" if version % 2 else None), primary_key=True),
             sa.Column("id", sa.Integer, primary_key=True), sa.Column(f"note_{version}", sa.Text, index=True))
    return metadata


@pytest.mark.slow
def test_alembic(databases):
    """Autogenerate finds the changes of the model and nothing else, and its migration applies."""
    import sqlalchemy as sa
    from alembic.autogenerate import compare_metadata, produce_migrations, render_python_code
    from alembic.migration import MigrationContext
    from alembic.operations import Operations

    def begin(database):
        url = sa.URL.create("postgresql+psycopg", "app", PASSWORD, "127.0.0.1", *databases[database], query={"options": "-c search_path=ledger"})
        return sa.create_engine(url, poolclass=sa.NullPool).begin()

    def upgrade(database, version):
        with begin(database) as connection:
            context = MigrationContext.configure(connection)
            script = render_python_code(produce_migrations(context, ledger(version)).upgrade_ops)
            exec(f"if True:\n    {script}", {"op": Operations(context), "sa": sa})
            assert compare_metadata(context, ledger(version)) == []
            return script

    assert upgrade("default", 0) == upgrade("plain", 0)
    with begin("default") as connection:
        connection.exec_driver_sql("""SELECT orochi.create_distributed_table('tenant', 'id', 4), orochi.create_distributed_table('entry', 'tenant_id', 4);
            INSERT INTO tenant SELECT generate_series(1, 20); INSERT INTO entry SELECT id, 1 FROM tenant""")
    for version, node in enumerate(NODES, 1):
        assert upgrade(node, version) == upgrade("plain", version)
    with begin("default") as connection:
        connection.exec_driver_sql("SET orochi.recognize_constraint_lists = off")
        assert len(sa.inspect(connection).get_foreign_keys("entry")) > 1


@pytest.mark.slow
def test_reflection_omits_parts(server, database, monkeypatch):
    """Alembic would drop every table that it finds and the model lacks."""
    monkeypatch.syspath_prepend(PACKAGES)
    import sqlalchemy as sa

    with closing(server.connect(database, options=rollups.PATH)) as session:
        ok(session, f"{rollups.TABLE}; {rollups.FILL}; CREATE TABLE own (i int) PARTITION BY LIST (i); CREATE TABLE own_rest PARTITION OF own DEFAULT")
        rollups.create_all(session)
    url = sa.URL.create("postgresql+psycopg", "postgres", None, "127.0.0.1", server.port, database, {"options": "-c search_path=public"})
    inspector = sa.inspect(sa.create_engine(url, poolclass=sa.NullPool))
    assert set(inspector.get_table_names()) == {"m", "own", "own_rest"}
    assert set(inspector.get_view_names()) == set(rollups.DEFINITIONS)
    assert inspector.get_table_names(schema="_public_parts")
