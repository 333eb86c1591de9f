//! Request rules, leases, reports of unsaved changes, and the mesh's secret. They came with feature level 6.

use meshkit_statemachine::{
    Command, ReportUnsaved,
    codec::{self, Format},
    requests::Rules,
};

use super::Script;
use crate::{
    encodings::{golden, hex},
    joining::{join, leave},
    leases::{create_with_lease, set_lease},
    mesh_secret,
    observations::unwatched,
    request_rules::{confirmed, create_with, declare, join_with, keys},
    unsaved::report,
    world::World,
};

pub(super) fn level_6(script: &mut Script) {
    script.title("joins");
    script.run(create_with(keys("path:2")));
    script.run(join_with(0, 1, keys("path:2")));
    script.run(join_with(1, 1, keys("path:1")));
    let mut stranger = join_with(1, 1, keys("path:2"));
    stranger.requests.namespace = "carts".parse().unwrap();
    script.run(stranger);

    script.title("reports of unsaved changes");
    script.run(report(0, &[(1, 2)]));
    script.run(report(0, &[]));
    script.run(ReportUnsaved {
        detail: "x".repeat(201),
        ..report(0, &[(1, 2)])
    });
    script.run(ReportUnsaved {
        namespace: "carts".parse().unwrap(),
        ..report(0, &[(1, 2)])
    });

    script.title("changes of the rules");
    script.run(declare(Rules {
        reads: vec!["X".repeat(9_000)],
        ..keys("path:2")
    }));
    script.run(declare(keys("path:1")));
    script.run(leave(0, 1));
    script.run(join(1, 1));
    script.run(declare(keys("path:1")));
    script.run(confirmed(declare(keys("path:1"))));

    script.title("leases");
    script.run(set_lease(60_000));
    script.run(set_lease(999));
    let mut without_service = create_with_lease(60_000);
    without_service.create.create.id = "carts".parse().unwrap();
    without_service.create.service = None;
    script.run(without_service);
}

#[test]
fn commands_and_records_of_level_6_have_stable_encodings() {
    let rules = Rules::new(&["path:2".into()], &["GET".into()], &["GET:/events".into()]).unwrap();
    let commands: [Command; 8] = [
        create_with(keys("path:1")).into(),
        declare(rules.clone()).into(),
        join_with(0, 1, rules).into(),
        report(0, &[(1, 2)]).into(),
        mesh_secret::create(7).into(),
        unwatched(Some(25_000)).into(),
        crate::tickets::require(&["peers.drain"], "CHG-{number}").into(),
        set_lease(60_000).into(),
    ];

    let mut world = World::at_level(6);
    let lines = commands.map(|command| {
        let entry = codec::encode(Format::Entry, &command);
        let recorded = world.run(command).unwrap();
        format!("{} {} {}\n", recorded.unit.action, hex(&entry), hex(&recorded.bytes))
    });
    golden("level-6.txt", &lines.concat());
}
