"""Renders the chart without a cluster, and validates the result against the strict Kubernetes schemas."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import yaml
from images import CHART, EXAMPLES, ROOT, VERSION
from kubernetes_validate.utils import SchemaNotFoundError, ValidationError, latest_version, validate

OLDEST_KUBERNETES = "1.32"
# These kinds belong to other projects, whose schemas are not available offline.
CUSTOM_KINDS = {"Certificate", "PodMonitor", "PrometheusRule", "ServiceMonitor"}
EVERY_OPTION = """
--set size=5,name=other,mesh=lab,cluster=one,domain=k8s.example,restore=true,image.pullSecrets={registry}
--set monitoring.serviceMonitor=true,monitoring.rules=true,monitoring.dashboards=true,monitoring.labels.team=sre
--set certificates.issuerRef.name=my-ca,certificates.hosts={mesh.example.com},secrets={oidc},storage.className=fast
--set providers[0].issuer=https://id.example.com,providers[0].client_id=mesh,config.log.level=debug
--set grants[0].serviceAccount=shop/gateway,grants[0].scopes={mesh.read},priorityClassName=high,nodeSelector.disk=ssd
--set readOnly.count=10,readOnly.firstId=11,readOnly.resources.requests.cpu=2
--set backup.podAnnotations.inject=false,controller.podAnnotations.inject=false
--set ipv6=true,labels.cost=7,podLabels.team=sre,image.pullPolicy=Always,image.digest=sha256:0,service.type=NodePort
--set env[0].name=HTTPS_PROXY,env[0].value=http://proxy:3128,containerSecurityContext.runAsUser=7,service.annotations.a=b
--set topologySpreadConstraints[0].topologyKey=rack,topologySpreadConstraints[0].maxSkew=1
--set topologySpreadConstraints[0].whenUnsatisfiable=DoNotSchedule,controller.resources.limits.memory=1Gi
"""
VALUES = [
    [],
    EVERY_OPTION.split(),
    ["--set", "backup.enabled=false"],
    ["--set", "backup.encrypt=false"],
    ["--set", "backup.recipients={age1first,ssh-ed25519 second}"],
    *(["-f", str(EXAMPLES / f"{name}.yaml")] for name in ("services", "us-east", "eu-west", "witness")),
]
# Each wrong value, and a part of its refusal.
REFUSALS = {
    "size=4": "Set 3 or 5",
    "readOnly.firstId=3": "the voters have the ids 1 to 3",
    "mesh=": "`mesh` is missing",
    "cluster=Main": "`cluster: Main`: it is not a valid name",
    "sizes=3": "'sizes' not allowed",
    "backup.every=daily": "it is not a duration",
    "backup.recipients={key.txt}": "no public key",
    "backup.recipients={age1x},backup.encrypt=false": "Remove one of the two",
    "services[0].serviceAccounts={shop/orders}": "`services[0].name` is missing",
    "services[0].name=orders": "Set its `serviceAccounts`",
    "services[0].name=orders,services[0].serviceAccounts={orders}": "Write NAMESPACE/NAME",
    "providers[0].issuer=http://id.example.com,providers[0].client_id=mesh": "begins with https://",
    "providers[0].client_id=123456789012345678": "want string",
    "providers[0].grant[0].scope=mesh.read": "'scope' not allowed",
    "grants[0].scopes={mesh.opperate}": "it is not a scope",
    "services[0].name=a,services[0].serviceAccounts={a/a},services[0].namespaces[0].name=n,"
    "services[0].namespaces[1].name=n": "the namespace n twice",
    "config.mesh.id=other": "the chart sets this key",
    "regions.apiHost=mesh.example.com": "each node needs its own name",
    "regions.passives={eu-west}": "Set `regions.witness`",
    "regions.witnessOnly=true,regions.witness=w.example.com": "Write HOST:PORT",
    "regions.witnessOnly=true,regions.witness=w.example.com:7400": "all regions need the same one",
    "certificates.issuerRef.name=my-ca,certificates.authority.secret=ca": "one CA signs",
}


def helm(verb: str, *options: str, chart: Path = CHART) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["helm", verb, chart, *options], capture_output=True, text=True, timeout=60, check=False)


def render(*options: str) -> str:
    done = helm("template", "--name-template=meshkit", "--namespace=meshkit", *options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def symbolic_links(folder: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(folder, name).is_symlink()]


def validate_all(text: str, version: str) -> set[str]:
    """Returns the kinds of the resources."""
    resources = list(filter(None, yaml.safe_load_all(text)))
    for resource in resources:
        if resource["kind"] not in CUSTOM_KINDS:
            validate(resource, version, strict=True)
    return {resource["kind"] for resource in resources}


class Chart(unittest.TestCase):
    def test_each_set_of_values_passes_the_linter_and_renders_the_same_twice(self) -> None:
        for options in VALUES:
            with self.subTest(options):
                linted = helm("lint", "--strict", *options)
                self.assertEqual(linted.returncode, 0, linted.stdout)
                text = render(*options)
                self.assertEqual(text, render(*options))
                # Argo CD would run a hook at every sync.
                self.assertNotIn("helm.sh/hook", text)

    def test_objects_match_the_oldest_and_newest_schema(self) -> None:
        examples = [(EXAMPLES / f"{name}.yaml").read_text() for name in ("visits", "orders")]
        # Most objects are equal for all values, and validating one is slow.
        documents = {
            part for text in [*(render(*each) for each in VALUES), *examples] for part in text.split("\n---\n")
        }
        for version in (OLDEST_KUBERNETES, latest_version()):
            self.assertLess({"StatefulSet", *CUSTOM_KINDS}, validate_all("\n---\n".join(documents), version))

    def test_planted_faults_are_rejected(self) -> None:
        text = render("--show-only=templates/nodes.yaml")
        faults = {"readinessProbe": "readynessProbe", "replicas: 3": "replicas: three", "policy/v1": "policy/v1beta1"}
        for right, wrong in faults.items():
            with self.subTest(wrong), self.assertRaises((ValidationError, SchemaNotFoundError)):
                validate_all(text.replace(right, wrong), OLDEST_KUBERNETES)

    def test_wrong_values_are_refused_with_their_cause(self) -> None:
        for values, cause in REFUSALS.items():
            with self.subTest(values):
                done = helm("template", "--set", values)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(cause, done.stderr)

    def test_controller_is_an_administrator_only_if_it_manages_read_only_nodes_or_namespaces(self) -> None:
        grant = "system:serviceaccount:meshkit:meshkit-controller"
        self.assertNotIn(grant, render())
        self.assertIn(grant, render("--set", "readOnly.count=0"))

    def test_backups_are_encrypted_by_default_and_their_pod_has_only_the_public_key(self) -> None:
        _, deployment = filter(None, yaml.safe_load_all(render("--show-only=templates/backup.yaml")))
        pod = deployment["spec"]["template"]["spec"]
        self.assertIn("--recipient-file=/run/meshkit-backup-key/backup.pub", pod["containers"][0]["args"])
        (secret,) = (volume["secret"] for volume in pod["volumes"] if "secret" in volume)
        self.assertEqual([item["key"] for item in secret["items"]], ["backup.pub"])
        self.assertIn('"backupKeySecret": "meshkit-backup-key"', render())

        for values in ("backup.recipients={age1own}", "backup.encrypt=false", "backup.enabled=false"):
            with self.subTest(values):
                text = render("--set", values)
                self.assertNotIn("meshkit-backup-key", text)
                self.assertEqual("--recipient=age1own" in text, "recipients" in values)

    def test_every_alert_and_dashboard_is_rendered_by_a_tool_that_drops_symbolic_links(self) -> None:
        with tempfile.TemporaryDirectory() as scratch:
            copy = shutil.copytree(CHART, Path(scratch, "meshkit"), ignore=symbolic_links)
            text = helm("template", "--set", "monitoring.rules=true,monitoring.dashboards=true", chart=copy).stdout

        rules = "".join(path.read_text() for path in ROOT.glob("deploy/prometheus/rules/*.yml"))
        dashboards = list(ROOT.glob("deploy/grafana/dashboards/*.json"))
        self.assertEqual(text.count("- alert: "), rules.count("- alert: "))
        self.assertEqual(text.count("grafana_dashboard: "), len(dashboards))

    def test_chart_without_its_files_refuses_to_render_empty_monitoring(self) -> None:
        with tempfile.TemporaryDirectory() as scratch:
            copy = shutil.copytree(CHART, Path(scratch, "meshkit"), ignore=shutil.ignore_patterns("files"))
            for part in ("rules", "dashboards"):
                done = helm("template", "--set", f"monitoring.{part}=true", chart=copy)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(f"lacks the folder files/{part}", done.stderr)

    def test_openshift_chooses_the_user_ids(self) -> None:
        self.assertIn("10001", render())
        self.assertNotIn("10001", render("--api-versions=security.openshift.io/v1"))

    def test_chart_has_the_workspace_version(self) -> None:
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((chart["version"], chart["appVersion"]), (VERSION, VERSION))


if __name__ == "__main__":
    unittest.main()
