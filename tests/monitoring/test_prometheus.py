"""A real Prometheus scrapes three nodes with the guide's configuration. Run by `make prometheus`."""

import json
import re
import shutil
import subprocess
from urllib.parse import urlencode

import pytest

from harness import monitoring, pipelines, process
from harness.monitoring import MARKUP, ROOT, Endpoint

BIN = ROOT / ".build/prometheus/usr/bin"
TOKEN = "token-of-the-prometheus-test"
# A busy machine causes elections.
NO_ALERTS = 'absent(ALERTS{alertname!="OrochiFrequentElections"})'


def promtool(*arguments, text=None):
    subprocess.run([BIN / "promtool", "check", *arguments], input=text, text=True, check=True)


def write_config(folder, servers):
    config = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/guides/monitoring.md").read_text(), re.S)[1]
    config, replaced = re.subn(r"targets: \[.*\]", f"targets: {[f'127.0.0.1:{server.http.port}' for server in servers]}", config)
    assert replaced == config.count("targets") == 1
    (folder / "prometheus.yml").write_text("global: {evaluation_interval: 1s}\n" + config.replace("15s", "3s"))
    (folder / "http_token").write_text(TOKEN)
    shutil.copy(ROOT / "monitoring/alerts.yml", folder)
    return folder / "prometheus.yml"


@pytest.mark.slow
def test_scrape_and_alert(installation, tmp_path):
    api = Endpoint()

    def query(expression):
        return json.loads(api.wait_for("/api/v1/query?" + urlencode({"query": expression})).text)["data"]["result"]

    def wait_for(expression):
        process.wait_until(lambda: query(expression), 180, expression, 1)

    with monitoring.three_nodes(installation) as servers:
        monitoring.populate(servers[0])
        servers[0].query(f'CREATE TABLE "{MARKUP}\\\n" (a int) USING columnar')
        for server in servers:
            promtool("metrics", text=server.http.wait_for("/metrics").text)
            promtool("metrics", text=server.scalar("SELECT orochi.prometheus_metrics()"))
            pipelines.write(server.root / "token", TOKEN)
            server.configure({"orochi.http_token_file": server.root / "token"})
            server.reload()
            server.http.wait_for("/metrics", 401)
        config = write_config(tmp_path, servers)
        promtool("rules", tmp_path / "alerts.yml")
        promtool("config", config)
        command = [BIN / "prometheus", f"--config.file={config}", f"--storage.tsdb.path={tmp_path}/data", f"--web.listen-address=127.0.0.1:{api.port}"]
        with subprocess.Popen(command, env={}) as prometheus:
            try:
                wait_for(f"sum(up) == 3 and sum(orochi_member_up) == 9 and sum(orochi_raft_is_leader) == 1 and {NO_ALERTS}")
                for expression in monitoring.dashboard_queries():
                    # This cluster has no standby, Kafka topic or row store backlog.
                    run = query if re.search("replication_lag|lag_messages|row_store", expression) else wait_for
                    run(expression.replace("$job", "orochi").replace("$__rate_interval", "1m"))
                servers[2].crash()
                wait_for('ALERTS{alertname="OrochiNodeUnreachable", alertstate="firing", node="3"}')
                wait_for(f'ALERTS{{alertname="OrochiServerDown", instance="127.0.0.1:{servers[2].http.port}"}}')
                assert {rule["health"] for rule in json.loads(api.get("/api/v1/rules").text)["data"]["groups"][0]["rules"]} == {"ok"}
                servers[2].start()
                wait_for(NO_ALERTS)
            finally:
                prometheus.kill()
