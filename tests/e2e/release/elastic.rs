//! The clients of release 0.2.0 meet an elastic namespace: they are refused, or see only the fixed shards.

use harness::{
    operator::shell::run,
    presets::mesh_of_one,
    third_party::{client_command, clients, ended_well},
};

use super::SECOND;

/// A program for the released Python package. Its time limits are longer than that of the test's command.
const PROGRAM: &str = r#"
import sys
import meshkit

assert meshkit.__file__.startswith(sys.argv[1])
for connect in (
    lambda: meshkit.Router.connect("orders", timeout=600),
    lambda: meshkit.Member.join("orders", "127.0.0.1:9001", timeout=600),
):
    try:
        connect()
    except meshkit.MeshError as error:
        print(error.code, "0.3.0" in str(error))

with meshkit.Member.join("shop", "127.0.0.1:9002", timeout=60) as member:
    with meshkit.Router.connect("carts", timeout=60) as router:
        print(router.call("key", lambda owner: owner.peer))
"#;

#[test]
#[cfg_attr(missing = "sdk", ignore = "needs sdk")]
fn released_python_package_fails_at_once_or_gets_only_fixed_shards() {
    let (clients, package) = (clients("sdk"), SECOND.folder(&["python"]));
    let mesh = mesh_of_one();
    for namespace in [
        "orders --service orders",
        "baskets --service shop",
        "carts --service shop --shards 2",
    ] {
        run(&mesh, &format!("namespaces create {namespace} --wait"));
    }
    let mut python = client_command(&mesh, &clients, &clients.join("bin/python"));
    python.env("PYTHONPATH", package.path());
    python.args(["-c", PROGRAM]).arg(package.path());
    let printed = ended_well(python, "the released package");
    assert_eq!(
        printed,
        "client_too_old True\nclient_too_old True\nshop-127.0.0.1-9002\n"
    );
    let elastic = run(&mesh, "shards list --namespace baskets");
    assert!(!elastic.contains("shop-"), "{elastic}");
    mesh.stop().unwrap();
}
