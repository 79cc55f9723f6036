"""A Django application written for pgvector. Arguments: the port and the name of an empty database."""

import sys

import django
from django.conf import settings
from django.db import connection, migrations, models
from django.db.migrations.state import ProjectState
from pgvector import HalfVector, SparseVector
from pgvector import django as vectors

settings.configure(INSTALLED_APPS=["django.contrib.postgres"], DATABASES={
    "default": {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": sys.argv[1], "NAME": sys.argv[2], "USER": "postgres"}})
django.setup()

migration = migrations.Migration("initial", "shop")
migration.operations = [
    vectors.VectorExtension(),
    migrations.CreateModel("Product", [
        ("id", models.IntegerField(primary_key=True)), ("dense", vectors.VectorField(dimensions=2)), ("half", vectors.HalfVectorField(dimensions=2)),
        ("sparse", vectors.SparseVectorField(dimensions=2)), ("bits", vectors.BitField(length=4))]),
    migrations.AddIndex("Product", vectors.HnswIndex(name="by_dense", fields=["dense"], m=8, ef_construction=32, opclasses=["vector_cosine_ops"])),
    migrations.AddIndex("Product", vectors.IvfflatIndex(name="by_half", fields=["half"], lists=1, opclasses=["halfvec_l2_ops"])),
    migrations.AddIndex("Product", vectors.HnswIndex(name="by_sparse", fields=["sparse"], opclasses=["sparsevec_l1_ops"])),
    migrations.AddIndex("Product", vectors.HnswIndex(name="by_bits", fields=["bits"], opclasses=["bit_jaccard_ops"])),
]
with connection.schema_editor() as editor:
    products = migration.apply(ProjectState(), editor).apps.get_model("shop", "Product").objects

for n in range(1, 10):
    products.create(id=n, dense=[n, 1], half=[n, 1], sparse=SparseVector([n, 0]), bits=f"{n:04b}")
for distance in (vectors.CosineDistance("dense", [6, 2]), vectors.L2Distance("half", HalfVector([3, 0])), vectors.L1Distance("sparse", SparseVector([3, 1])),
                 vectors.JaccardDistance("bits", "0011"), vectors.HammingDistance("bits", "0011")):
    assert products.order_by(distance).first().id == 3, distance
assert list(products.aggregate(mean=models.Avg("dense"))["mean"]) == [5, 1]

with connection.schema_editor() as editor:
    migration.unapply(ProjectState(), editor)
