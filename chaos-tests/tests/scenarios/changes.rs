//! An operator's change has exactly one record, whenever the leader fails.

use std::time::Duration;

use chaos_tests::sim::{NODES, Simulation, Survives, run_scenario};
use tokio::task::spawn_local;
use tokio::time::sleep;

const HOUR: Duration = Duration::from_secs(3_600);

/// Returns the recorded actions with their details, oldest first.
async fn records(sim: &Simulation) -> Vec<String> {
    let operator = sim.operator().operator();
    let listed = sim.until("the changes", async || operator.list_changes(100).await.ok()).await;
    listed.changes.iter().rev().map(|it| format!("{} {}", it.action, it.detail)).collect()
}

/// Each round crashes the leader a little later. The client repeats `revoke_token` if it gets no
/// reply, but not `issue_token`.
#[test]
fn a_leader_failure_neither_loses_nor_repeats_a_record() {
    run_scenario(0, async |sim| {
        sim.serve_license(1).await;
        NODES.into_iter().for_each(|node| sim.set_sync_time(node, Duration::from_millis(10)));
        let (operator, mut unanswered_changes) = (sim.operator().operator(), 0);
        for round in 0..12 {
            let (old, new) = (format!("old-{round}"), format!("new-{round}"));
            sim.until("a token", async || operator.issue_token(&old, HOUR).await.ok()).await;
            let (leader, caller, names) =
                (sim.leader().await, operator.clone(), (old.clone(), new.clone()));
            let calls = spawn_local(async move {
                tokio::join!(caller.revoke_token(&names.0), caller.issue_token(&names.1, HOUR))
            });
            sleep(Duration::from_millis(5 * round)).await;
            sim.crash(leader, Survives::Nothing).await;
            let (revoked, issued) = calls.await?;
            revoked?;
            sim.restart(leader).await;
            sim.until_same().await;

            let records = records(&sim).await;
            let count = |record: String| records.iter().filter(|it| **it == record).count();
            let tokens = operator.list_tokens().await?.tokens;
            let tokens = tokens.iter().filter(|it| it.subject.ends_with(&new)).count();
            assert_eq!(count(format!("revoke-token subject {old}")), 1, "{records:?}");
            assert_eq!(count(format!("issue-token subject {new}")), tokens, "{records:?}");
            unanswered_changes += usize::from(issued.is_err() && tokens == 1);
        }
        assert!(unanswered_changes > 0, "no crash came between a change and its reply");
        Ok(())
    });
}

#[test]
fn changes_are_recorded_alike_before_and_after_the_raise_to_level_7() {
    run_scenario(0, async |sim| {
        sim.limit_level(6);
        sim.serve_license(1).await;
        let operator = sim.operator().operator();
        operator.set_usage_retention(Some(30), None).await?;
        sim.until("the raise", async || operator.upgrade(Some(7), false).await.ok()).await;
        operator.set_usage_retention(Some(40), None).await?;
        operator.revoke(99).await.expect_err("there is no such seat");
        let records = records(&sim).await;
        assert_eq!(records[0], "form-cluster ");
        let expected = [
            "set-retention days 30, mebibytes 4096",
            "raise-level level 6, target 7",
            "set-retention days 40, mebibytes 4096",
        ];
        assert_eq!(records[2..], expected);
        Ok(())
    });
}

#[test]
fn the_formation_an_installation_and_a_restore_have_one_record_each() {
    run_scenario(0, async |sim| {
        sim.serve_license(1).await;
        let backup = sim.back_up().await;
        sim.crash_all_and_restore(&backup).await;
        let operator = sim.operator().operator();
        operator.finish_restore(backup.header.digest).await?;
        sim.until_serving().await;
        let license = &operator.list_licenses().await?.licenses[0];
        let installed =
            format!("install-license license {}, serial {}", license.id, license.serial);
        assert_eq!(records(&sim).await, ["form-cluster ", &installed, "restore "]);
        Ok(())
    });
}
