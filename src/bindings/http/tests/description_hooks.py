"""Tells schemathesis what no schema can describe: the texts that only a gateway issues, and what runs at the site."""

import os
from typing import Any

import schemathesis

SERVICE = 7
STANDBY = "site-b"


@schemathesis.hook
def before_load_schema(context: schemathesis.HookContext, description: dict[str, Any]) -> None:
    """Allows only real tokens and bookmarks. So every other text must be rejected."""
    for path in ("/v1/send", "/v1/call"):
        for parameter in description["paths"][path]["post"]["parameters"]:
            if parameter.get("name") == "Ordain-Retry-Token":
                parameter["schema"]["enum"] = [os.environ["RETRY_TOKEN"]]
                # A generated key is never one from /v1/new-id, so a send needs the token.
                parameter["required"] = path == "/v1/send"
    read = description["components"]["schemas"]["ReadRequest"]["properties"]
    fresh = description["components"]["schemas"]["FreshRequest"]["properties"]
    for field in (read["after"], read["ack"], fresh["target"]):
        field["enum"] = ["", None]
    for field in (fresh["bookmark"], fresh["votes"]):
        field["enum"] = [""]


@schemathesis.hook
def before_call(context: schemathesis.HookContext, case: schemathesis.Case[Any], kwargs: Any) -> None:
    """Keeps valid requests from waiting for what never comes."""
    if case.meta is None or case.meta.generation.mode.is_negative:
        return
    if case.path == "/v1/call":
        case.query["participants"] = [SERVICE]
    elif case.path == "/v1/read" and isinstance(case.body, dict):
        case.body = case.body | {"wait_ms": 0}
        if case.body.get("behind"):
            case.body["behind"] = STANDBY
    elif case.path == "/v1/fresh" and isinstance(case.body, dict):
        case.body = case.body | {"participant": SERVICE}
