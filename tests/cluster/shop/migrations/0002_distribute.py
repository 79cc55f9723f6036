from django.db import migrations


def distribute(_apps, editor):
    if editor.connection.alias == "plain":
        return
    for table in ("django_migrations", "shop_country"):
        editor.execute("SELECT orochi.create_reference_table(%s)", [table])
    for table, column in (("shop_customer", "id"), ("shop_account", "customer_id"), ("shop_purchase", "customer_id")):
        editor.execute("SELECT orochi.create_distributed_table(%s, %s, 4)", [table, column])


class Migration(migrations.Migration):
    dependencies = (("shop", "0001_initial"),)
    operations = (migrations.RunPython(distribute),)
