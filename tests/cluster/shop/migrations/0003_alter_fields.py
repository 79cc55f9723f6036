from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("shop", "0002_distribute"),)
    operations = (
        migrations.AlterField("Country", "id", models.BigAutoField(primary_key=True)),
        migrations.AlterField("Country", "name", models.CharField(max_length=80)),
        migrations.AlterField("Customer", "name", models.TextField(db_index=True)),
        migrations.AlterField("Customer", "country", models.ForeignKey("Country", models.PROTECT, null=True)),
        migrations.AddField("Customer", "tags", models.JSONField(default=dict)),
        migrations.AlterField("Account", "balance", models.PositiveBigIntegerField(default=0)),
        # Drops and recreates every foreign key that introspection finds on the column.
        migrations.AlterField("Purchase", "customer", models.ForeignKey("Customer", models.CASCADE, db_index=False)),
        migrations.RenameField("Purchase", "amount", "total"),
        migrations.AlterField("Purchase", "total", models.DecimalField(max_digits=12, decimal_places=2)),
    )
