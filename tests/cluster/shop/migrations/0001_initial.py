from django.db import migrations, models


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel("Country", [
            ("id", models.AutoField(primary_key=True)), ("code", models.CharField(max_length=2, unique=True)), ("name", models.CharField(max_length=20))]),
        migrations.CreateModel("Customer", [
            ("id", models.BigAutoField(primary_key=True)), ("name", models.CharField(max_length=20, db_index=True)),
            ("country", models.ForeignKey("Country", models.PROTECT))]),
        migrations.CreateModel("Account", [
            ("customer", models.OneToOneField("Customer", models.CASCADE, primary_key=True)), ("balance", models.IntegerField(null=True))]),
        migrations.CreateModel("Purchase", [
            ("pk", models.CompositePrimaryKey("customer", "number")), ("customer", models.ForeignKey("Customer", models.CASCADE)),
            ("number", models.IntegerField()), ("amount", models.DecimalField(max_digits=6, decimal_places=2))]),
    )
