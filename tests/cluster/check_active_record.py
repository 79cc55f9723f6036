"""Active Record's lists of tables and views. Needs Debian's ruby-activerecord and ruby-pg."""

import json
import subprocess
from contextlib import closing

from harness import rollups
from harness.session import ok

SCRIPT = """
ActiveRecord::Base.establish_connection(adapter: "postgresql", host: "127.0.0.1", username: "postgres", port: ARGV[0], database: ARGV[1],
                                        schema_search_path: "public")
db = ActiveRecord::Base.connection
puts JSON.generate([db.tables, db.views, db.data_sources])
"""


def test_lists_omit_parts(server, database):
    with closing(server.connect(database, options=rollups.PATH)) as session:
        ok(session, f"{rollups.TABLE}; {rollups.FILL}")
        rollups.create_all(session)
    output = subprocess.check_output(["ruby", "-rjson", "-ractive_record", "-e", SCRIPT, str(server.port), database])
    tables, views, both = map(set, json.loads(output))
    assert (tables, views, both) == ({"m"}, set(rollups.DEFINITIONS), tables | views)
