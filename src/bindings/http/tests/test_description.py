"""Holds a gateway to the OpenAPI description that it serves, with requests that schemathesis generates."""

import json
import sys
from pathlib import Path

from harness import wait_for
from site_under_test import ADDRESSES, EFFORT, ORDAIN, SEED, Site

HERE = Path(__file__).parent


def test_valid_requests_are_accepted_and_invalid_ones_rejected_as_described(site: Site) -> None:
    site.start_replica(ADDRESSES, "shop.key")
    assert site.settled("POST", "/v1/call?participants=7", b"", site.first_attempt()).status == 200
    site.start("standby", ORDAIN, "backup", "standby", "--follow", "site-b", "--config", "ordain.toml")
    wait_for("the standby is ready", lambda: "the standby is ready" in site.log("standby"))
    # On a busy machine, the default timeout could end a request with a 503.
    site.kill("gateway-1")
    files = ["--key", "shop.key", "--secret-file", "shop.secret"]
    site.start("gateway-1", ORDAIN, "gateway", "--servers", ADDRESSES, *files, "--timeout", "60s")
    site.wait_healthy()

    site.environment["SCHEMATHESIS_HOOKS"] = str(HERE / "description_hooks.py")
    site.environment["RETRY_TOKEN"] = site.settled("GET", "/v1/retry-token").body.decode()
    command = [str(Path(sys.executable).with_name("schemathesis")), "--config-file", str(HERE / "schemathesis.toml")]
    command += ["run", "http://127.0.0.1:7080/openapi.json", "--header", f"Authorization: Bearer {site.secret}"]
    command += ["--checks", "all", "--max-examples", str(30 * EFFORT), "--seed", str(SEED), "--request-timeout", "70"]
    site.run(*command, "--suppress-health-check", "too_slow", "--no-shrink")

    # Otherwise the description of a success may have gone untested.
    metrics = site.request("GET", "/metrics", port=7080).body.decode()
    description = json.loads(site.request("GET", "/openapi.json").body)
    for path in description["paths"]:
        route = path.removeprefix("/v1").strip("/").removesuffix(".json").replace("-", "_")
        assert f'route="{route}",status="200"' in metrics, path
