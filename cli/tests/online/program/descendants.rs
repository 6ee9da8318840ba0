//! `trine run` controls every process of its job.

use std::io::Write;
use std::process::Command;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::support::{Fixture, Watched};

/// A child, and a daemon that leaves its parent and its session.
const TREE: &str = "echo $$ >program; (setsid sh stubborn daemon &); sh stubborn child; true";

#[test]
fn revocation_on_a_terminal_terminates_and_then_kills_all_descendants() {
    let fixture = Fixture::new("run-tree");
    let mut terminal = fixture.on_terminal(&["--ttl", "4s"], TREE);
    let job = ["program", "child", "daemon"].map(|name| fixture.process(name));
    fixture.revoke();
    assert_eq!(terminal.ends(), 3, "{}", terminal.seen);
    assert!(fixture.has("child.term") && fixture.has("daemon.term"), "{}", terminal.seen);
    assert!(job.iter().all(Watched::is_gone));
}

/// `timeout -s KILL` signals the wrapper's whole process group.
#[test]
fn killing_the_wrappers_group_kills_the_job() {
    let fixture = Fixture::new("run-sigkill").through(&["setsid"]);
    let running = fixture.start(&[], TREE);
    let job = ["program", "child", "daemon"].map(|name| fixture.process(name));
    killpg(Pid::from_raw(running.pid()), Signal::SIGKILL).expect("the wrapper leads a group");
    job.iter().for_each(|process| process.until(Watched::is_gone));
}

#[test]
fn killing_a_shells_background_job_kills_its_daemons() {
    let fixture = Fixture::new("run-killjob");
    let mut shell = fixture.shell();
    shell.types(&format!("\"$1\" run run-killjob -- sh -c '{TREE}' &\n"));
    let job = ["program", "child", "daemon"].map(|name| fixture.process(name));
    shell.types("kill -KILL %1\n");
    job.iter().for_each(|process| process.until(Watched::is_gone));
}

#[test]
fn killing_the_supervisor_kills_the_job_and_nothing_else() {
    let caller = "sh solver unrelated >/dev/null 2>&1 & exec \"$0\" \"$@\"";
    let fixture = Fixture::new("run-supervisor").through(&["sh", "-c", caller]);
    let running = fixture.start(&[], TREE);
    let job = ["program", "child", "daemon"].map(|name| fixture.process(name));
    let unrelated = fixture.process("unrelated");
    let (supervisor, _wrapper) = job[0].ancestors();
    supervisor.signal(Signal::SIGKILL);
    assert_eq!(running.finish().code, 1);
    assert!(job.iter().all(Watched::is_gone) && unrelated.is_running());
    assert_eq!(fixture.seat(), None);
}

/// Compute clusters preload such libraries for monitoring. A fork would lose the thread.
#[test]
fn a_job_is_supervised_although_a_preloaded_library_starts_a_thread() {
    const SOURCE: &str = "#include <pthread.h>\n#include <signal.h>\n#include <unistd.h>
        static void *idle(void *none) { for (;;) pause(); }
        __attribute__((constructor)) static void start(void) {
          sigset_t all, before; pthread_t thread; sigfillset(&all);
          pthread_sigmask(SIG_SETMASK, &all, &before);
          pthread_create(&thread, 0, idle, 0);
          pthread_sigmask(SIG_SETMASK, &before, 0);
        }";
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("thread.c"), SOURCE).expect("a file");
    let flags = ["-shared", "-fPIC", "-pthread", "thread.c", "-o", "thread.so"];
    assert!(Command::new("cc").args(flags).current_dir(&dir).status().expect("cc").success());
    let preload = format!("LD_PRELOAD={}/thread.so", dir.path().display());
    let fixture = Fixture::new("run-preloaded").through(&[&preload]);
    let _running = fixture.start(&[], TREE);
    let job = ["program", "child", "daemon"].map(|name| fixture.process(name));
    let (supervisor, wrapper) = job[0].ancestors();
    assert_eq!(supervisor.threads(), 2);
    wrapper.signal(Signal::SIGKILL);
    job.iter().for_each(|process| process.until(Watched::is_gone));
}

#[test]
fn a_command_line_larger_than_a_pipe_reaches_the_program() {
    let script = format!("test $TRINE_PRODUCT = run-long && exit 7 # {}", "x".repeat(100_000));
    assert_eq!(Fixture::new("run-long").start(&[], &script).finish().code, 7);
}

#[test]
fn a_launchers_descendants_keep_the_seat_on_request() {
    let fixture = Fixture::new("run-launcher");
    let launcher = "setsid sh solver a >/dev/null 2>&1 & exit 7";
    let ended = fixture.caller.start(&["run", "run-launcher", "--", "sh", "-c", launcher]).finish();
    assert!(ended.code == 7 && ended.said.contains("--wait-descendants"), "{ended:?}");
    assert!(fixture.process("a").is_running() && fixture.seat().is_none());

    for cancel in [false, true] {
        let running = fixture.start(&["--wait-descendants"], launcher);
        let solver = fixture.process("a");
        std::thread::sleep(std::time::Duration::from_millis(300));
        assert!(fixture.seat().is_some());
        if cancel {
            running.signal(Signal::SIGINT);
        } else {
            solver.signal(Signal::SIGTERM);
        }
        assert_eq!(running.finish().code, if cancel { 130 } else { 7 });
        assert!(solver.is_gone() && fixture.seat().is_none());
    }
}

#[test]
fn a_script_that_dies_by_an_interrupt_leaves_nothing_running() {
    let fixture = Fixture::new("run-trap");
    let running = fixture.start(&[], "sh solver a & wait");
    let solver = fixture.process("a");
    running.signal(Signal::SIGINT);
    assert_eq!(running.finish().code, 130);
    assert!(solver.is_gone() && fixture.seat().is_none());
}

const UNSHARE: [&str; 5] = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"];

fn has_pid_namespaces() -> bool {
    let why = match Command::new(UNSHARE[0]).args(&UNSHARE[1..]).arg("true").output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    assert!(std::env::var_os("TRINE_NO_SKIP").is_none(), "no PID namespaces here: {why}");
    // Not eprintln!, which the test runner captures.
    let _ = writeln!(std::io::stderr(), "SKIPPED: no PID namespaces here: {why}");
    false
}

#[test]
fn as_pid_1_it_reaps_orphans_and_forwards_signals() {
    if !has_pid_namespaces() {
        return;
    }
    // One orphan is the job's. The other is a child of PID 1, as after `docker exec`.
    let init = ["sh", "-c", "sleep 100 & export OTHER=$!; exec \"$0\" \"$@\""];
    // `kill -0` succeeds for a zombie.
    let script = "orphan=$(sleep 100 >/dev/null & echo $!); kill $orphan $OTHER
        while kill -0 $orphan || kill -0 $OTHER; do sleep 0.05; done
        rm -f a; setsid sh solver a & until [ -s a ]; do sleep 0.05; done
        trap 'exit 9' TERM; kill -TERM 1; wait";
    let mut fixture = Fixture::new("run-init");
    // With the namespace's own /proc, and with the outer one.
    for unshare in [&UNSHARE[..], &UNSHARE[..4]] {
        fixture = fixture.through(&[unshare, &init].concat());
        let ended = fixture.start(&[], script).finish();
        assert_eq!(ended.code, 9, "{}", ended.said);
        assert_eq!(fixture.seat(), None);
    }
}
