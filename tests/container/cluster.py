"""Kubernetes' own API server and controllers, and stand-ins for the scheduler, the kubelet and the storage."""

import base64
import http.client
import json
import os
import re
import ssl
import subprocess
import threading
import time
import traceback

from runc import GROUP, RUNC, USER, WORK, Container, names, sh, wait_for

PODS = "/api/v1/namespaces/default/pods"
CONTROLLERS = "statefulset,disruption,job,cronjob,ttl-after-finished,pvc-protection,garbagecollector,serviceaccount"
# Probes and the delay of DNS caches run this much faster than the manifest says.
SPEED = 10
local = threading.local()


def api(path, body=None, method=None):
    """The reply, or None if the object is not there."""
    # The server closes a connection that is idle.
    if time.monotonic() > getattr(local, "until", 0):
        local.connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=ssl._create_unverified_context())
    local.until = time.monotonic() + 10
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": "Bearer test", "Content-Type": kind}
    local.connection.request(method or ("POST" if body else "GET"), path, body and json.dumps(body), headers)
    reply = local.connection.getresponse()
    text = reply.read()
    assert reply.status < 300 or reply.status in (404, 409), text
    return json.loads(text) if reply.status < 300 else None


class Cluster:
    def __init__(self, tools):
        self.processes, self.pods, self.secret, self.failure, self.is_over = [], {}, None, None, False
        # Pods whose server cannot run, and those whose node has died without Kubernetes knowing.
        self.down, self.dead = set(), set()
        (WORK / "pods").mkdir()
        (WORK / "bin").mkdir()
        # `kubectl exec` would go through the kubelet.
        (WORK / "bin/kubectl").write_text(f"""#!/bin/sh
            [ "$1" = exec ] || exec {tools}/kubectl --cache-dir {WORK}/cache "$@"
            container=$(cat {WORK}/pods/$2) && shift 3 && exec {" ".join(RUNC)} exec "$container" "$@" </dev/null""")
        (WORK / "bin/kubectl").chmod(0o755)
        (WORK / "tokens").write_text("test,test,test,system:masters\n")
        cluster = {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": "test"}}],
        }
        (WORK / "kubeconfig").write_text(json.dumps(config))
        os.environ |= {"KUBECONFIG": str(WORK / "kubeconfig"), "PATH": f"{WORK}/bin:{os.environ['PATH']}"}
        sh(f"openssl genrsa -out {WORK}/accounts.key 2048 2>/dev/null")
        self.tools = tools

    def start(self):
        self.spawn("etcd --data-dir etcd --unsafe-no-fsync --listen-client-urls http://127.0.0.1:2379"
                   " --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380")  # fmt: skip
        self.spawn(
            "kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir . --token-auth-file tokens"
            " --service-account-key-file accounts.key --service-account-signing-key-file accounts.key"
            " --service-account-issuer test --bind-address 127.0.0.1 --advertise-address 10.77.0.1"
        )
        is_up = ["kubectl", "get", "namespace", "default"]
        wait_for("the API server", lambda: subprocess.run(is_up, capture_output=True, check=False).returncode == 0)
        self.spawn(
            f"kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --controllers {CONTROLLERS}"
        )
        for n in range(1, 6):
            api("/api/v1/nodes", {"metadata": {"name": f"node-{n}"}})
        sh("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null")
        wait_for("the controllers", lambda: api("/api/v1/namespaces/default/serviceaccounts/default"))
        self.thread(self.watch)

    def spawn(self, line):
        program, *args = line.split()
        with open(WORK / f"{program}.log", "w") as log:
            self.processes.append(
                subprocess.Popen([f"{self.tools}/{program}", *args], cwd=WORK, stdout=log, stderr=log)
            )

    def stop(self):
        self.is_over = True
        for process in self.processes:
            process.kill()
            process.wait()

    def thread(self, work, *args):
        def run():
            try:
                work(*args)
            except Exception:
                if not self.is_over:
                    self.failure = traceback.format_exc()
                    raise

        threading.Thread(target=run, daemon=True).start()

    def watch(self):
        while not self.is_over:
            self.sync_secret()
            known, self.pods = self.pods, {pod["metadata"]["uid"]: pod for pod in api(PODS)["items"]}
            for uid in self.pods.keys() - known.keys():
                self.thread(self.run_pod, self.pods[uid])
            time.sleep(0.3)

    def sync_secret(self):
        """As the kubelet does: a new directory, and then a new target for one link."""
        secret = api("/api/v1/namespaces/default/secrets/ordain")
        if secret and secret["data"] != self.secret:
            self.secret, version = secret["data"], WORK / f"secret/..{secret['metadata']['resourceVersion']}"
            version.mkdir(parents=True)
            for name, data in secret["data"].items():
                (version / name).write_bytes(base64.b64decode(data))
            sh(f"""cd {WORK}/secret; chgrp {GROUP} {version}/*; chmod 440 {version}/*
                ln -s {version.name} ..new; mv -T ..new ..data; [ -e ordain.toml ] || ln -s ..data/* .""")

    def volumes(self, spec):
        """The mounts of a pod's container, or why it cannot have them."""
        mounts = []
        for mount in spec["containers"][0]["volumeMounts"]:
            [volume] = [it for it in spec["volumes"] if it["name"] == mount["name"]]
            if "secret" in volume:
                assert (volume["secret"]["secretName"], volume["secret"]["defaultMode"]) == ("ordain", 0o440)
                source = self.secret and "secret"
            else:
                name = volume["persistentVolumeClaim"]["claimName"]
                claim = api(f"/api/v1/namespaces/default/persistentvolumeclaims/{name}")
                source = claim and "deletionTimestamp" not in claim["metadata"] and f"claim-{claim['metadata']['uid']}"
                if source:
                    sh(f"install -d -m 2775 -g {spec['securityContext']['fsGroup']} {WORK / source}")
            if not source:
                return f"{mount['name']} is being deleted" if source is False else f"{mount['name']} is not found"
            mounts.append(f"{source}:{mount['mountPath']}" + (":ro" if mount.get("readOnly") else ""))
        return mounts

    def start_container(self, pod, mounts):
        metadata, spec = pod["metadata"], pod["spec"]
        [template], user = spec["containers"], spec["securityContext"]
        assert (user["runAsUser"], user["runAsGroup"]) == (USER, GROUP)
        env = {"ORDAIN_SET_LEDGER_PROFILE": "laptop"}
        for source in template.get("envFrom", []):
            env |= (api(f"/api/v1/namespaces/default/configmaps/{source['configMapRef']['name']}") or {}).get(
                "data", {}
            )
        for it in template.get("env", []):
            label = "valueFrom" in it and it["valueFrom"]["fieldRef"]["fieldPath"].split("'")[1]
            env[it["name"]] = metadata["labels"][label] if label else it["value"]
        args = [re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], arg) for arg in template["args"]]
        container = Container(args, env, mounts)
        wait_for("runc", lambda: container.process.poll() is not None or container.passes(["/usr/bin/ordain", "-V"]))
        (WORK / "pods" / metadata["name"]).write_text(container.name)
        if "subdomain" in spec:
            # A name lags behind its pod.
            name = f"{spec['hostname']}.{spec['subdomain']}"
            threading.Timer(10 / SPEED, names.__setitem__, [name, container.address]).start()
        return container

    def schedule(self, pod):
        """Binds a pod to the node of its number, and returns its mounts. Returns None if it is deleted first."""
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        node = f"node-{pod['metadata']['labels'].get('apps.kubernetes.io/pod-index', 1)}"
        while uid in self.pods:
            mounts = self.volumes(pod["spec"])
            if isinstance(mounts, str):
                # This change of the pod is what makes the controller create a missing claim again.
                why = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": mounts}
                api(f"{PODS}/{name}/status", {"metadata": {"uid": uid}, "status": {"conditions": [why]}}, "PATCH")
            elif not api(f"/api/v1/nodes/{node}")["spec"].get("unschedulable"):
                binding = {"metadata": {"name": name, "uid": uid}, "target": {"kind": "Node", "name": node}}
                return api(f"{PODS}/{name}/binding", binding) and mounts
            time.sleep(0.3)
        return None

    def run_pod(self, pod):
        name, uid, spec = pod["metadata"]["name"], pod["metadata"]["uid"], pod["spec"]
        template, container, told, passes, fails, is_ready = spec["containers"][0], None, None, 0, 0, False
        mounts, phase, is_asked = self.schedule(pod), "Running", False
        while mounts and uid in self.pods and not self.is_over:
            is_deleted = "deletionTimestamp" in self.pods.get(uid, pod)["metadata"]
            runs = container and container.process.poll() is None
            if name in self.down | self.dead:
                if runs:
                    subprocess.run([*RUNC, "kill", container.name, "KILL"], check=False)
                    container.process.wait()
                is_ready = is_ready and name in self.dead
            elif runs and is_deleted and not is_asked:
                container.process.terminate()
                is_asked = True
            elif container and not runs and spec["restartPolicy"] == "Never":
                phase = "Failed" if container.process.returncode else "Succeeded"
            elif not runs and not is_deleted:
                container, passes, is_ready = self.start_container(pod, mounts), 0, False
            elif runs and "readinessProbe" in template:
                probe, ports = template["readinessProbe"], {it["name"]: it["containerPort"] for it in template["ports"]}
                is_well = container.get(ports[probe["httpGet"]["port"]], probe["httpGet"]["path"]) == 200
                passes, fails = (passes + 1, 0) if is_well else (0, fails + 1)
                is_ready = passes >= probe["successThreshold"] or (
                    is_ready and fails < probe["failureThreshold"] * SPEED
                )
                for get in [template[kind]["httpGet"] for kind in ["startupProbe", "livenessProbe"] if passes == 1]:
                    assert container.get(ports[get["port"]], get["path"]) in (200, None)
            if is_deleted and not runs and name not in self.dead:
                phase = "Succeeded" if phase == "Running" else phase
            if told != (phase, is_ready):
                told, ready = (phase, is_ready), {"type": "Ready", "status": str(is_ready)}
                status = {"metadata": {"uid": uid}, "status": {"phase": phase, "conditions": [ready]}}
                api(f"{PODS}/{name}/status", status, "PATCH")
            if is_deleted and phase != "Running":
                (WORK / "pods" / name).unlink(missing_ok=True)
                api(f"{PODS}/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}, "DELETE")
                return
            time.sleep(1 / SPEED)

    def uids(self):
        """Of the pods that nobody has deleted."""
        pods = [it["metadata"] for it in api(PODS)["items"]]
        return {it["name"]: it["uid"] for it in pods if "deletionTimestamp" not in it}
