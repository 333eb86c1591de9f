"""Validates the manifests against the strict Kubernetes schemas, offline."""

import re
import unittest
from pathlib import Path

import yaml
from kubernetes_validate.utils import SchemaNotFoundError, ValidationError, latest_version, validate

MANIFESTS = Path(__file__).resolve().parents[1]
OLDEST_KUBERNETES = "1.32"


def validate_all(text: str, version: str) -> set[str]:
    """Returns the kinds of the validated resources."""
    resources = list(yaml.safe_load_all(text))
    for resource in resources:
        validate(resource, version, strict=True)
    return {resource["kind"] for resource in resources}


class Manifests(unittest.TestCase):
    text = "---\n".join(path.read_text() for path in MANIFESTS.glob("*.yaml"))

    def test_manifests_match_oldest_and_newest_schema(self) -> None:
        for version in (OLDEST_KUBERNETES, latest_version()):
            self.assertLess({"StatefulSet", "Service", "PodDisruptionBudget"}, validate_all(self.text, version))

    def test_planted_faults_are_rejected(self) -> None:
        faults = {"readinessProbe": "readynessProbe", "replicas: 3": "replicas: three", "policy/v1": "policy/v1beta1"}
        for right, wrong in faults.items():
            with self.subTest(wrong), self.assertRaises((ValidationError, SchemaNotFoundError)):
                validate_all(self.text.replace(right, wrong), OLDEST_KUBERNETES)

    def test_controller_replaces_no_node_by_itself(self) -> None:
        (nodes,) = (found for found in yaml.safe_load_all(self.text) if found["kind"] == "StatefulSet")
        self.assertEqual(nodes["spec"]["updateStrategy"]["type"], "OnDelete")

    def test_image_tags_are_the_workspace_version(self) -> None:
        (tag,) = set(re.findall(r"image: .*:(.*)", self.text))
        self.assertIn(f'version = "{tag}"', (MANIFESTS.parents[1] / "Cargo.toml").read_text().splitlines())


if __name__ == "__main__":
    unittest.main()
