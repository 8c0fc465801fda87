"""The shipped Prometheus configuration and alerts, against real gateways."""

import contextlib
import json
import re
from urllib.parse import quote

import page
from harness import wait_for
from site_under_test import Site

MONITORING = page.ROOT / "docs/monitoring"
PROMETHEUS = 9090


def test_the_alerts_read_metrics_that_a_gateway_has(site: Site) -> None:
    metrics = site.request("GET", "/metrics", port=7080).body
    (site.folder / "metrics").write_bytes(metrics)
    assert site.run("sh", "-c", "promtool check metrics <metrics 2>&1") == ""
    used = set(re.findall(r"ordain_gateway_\w+", (MONITORING / "alerts.yml").read_text()))
    assert used and used <= set(re.findall(r"# TYPE (\w+)", metrics.decode()))


def test_prometheus_tells_a_gateway_from_a_server(site: Site) -> None:
    def instances(query: str) -> set[str]:
        with contextlib.suppress(ConnectionError, json.JSONDecodeError):
            answer = site.request("GET", f"/api/v1/query?query={quote(query)}", port=PROMETHEUS).json()
            return {series["metric"]["instance"] for series in answer["data"]["result"]}
        return set()

    # The job for gateways ships as a comment.
    config = re.sub(r"^  # ", "  ", (MONITORING / "prometheus.yml").read_text(), flags=re.MULTILINE)
    (site.folder / "prometheus.yml").write_text(config)
    (site.folder / "alerts.yml").symlink_to(MONITORING / "alerts.yml")
    site.start(
        "prometheus",
        "prometheus",
        f"--web.listen-address=127.0.0.1:{PROMETHEUS}",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=prometheus",
    )
    gateway = {"127.0.0.1:7080"}
    wait_for("the gateway is scraped", lambda: instances("ordain:gateway_up == 1") == gateway)
    site.kill("gateway-1")
    wait_for("its alert is pending", lambda: instances('ALERTS{alertname="OrdainGatewayDown"}') == gateway)
    assert instances("ordain:up") == {f"127.0.0.1:{port}" for port in (9464, 9465, 9466)}
