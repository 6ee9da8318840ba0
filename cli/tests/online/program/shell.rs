//! `trine run` is transparent to shells, terminals and signals.

use nix::sys::signal::Signal;

use super::shared;
use super::support::{Fixture, Watched};
use crate::caller::eventually;

#[test]
fn a_job_under_nohup_survives_its_terminal() {
    let fixture = Fixture::new("run-nohup");
    let mut shell = fixture.shell();
    shell.types("echo $$ >shell; nohup \"$1\" run run-nohup -- sh stubborn a &\n");
    let (bash, program) = (fixture.process("shell"), fixture.process("a"));
    let (supervisor, wrapper) = program.ancestors();
    drop(shell);
    bash.until(Watched::is_gone);
    // SIGHUP was sent first, so only a program that survived it can record SIGTERM.
    wrapper.signal(Signal::SIGTERM);
    eventually("SIGTERM arrives", || fixture.has("a.term").then_some(()));
    assert!(program.is_running() && fixture.seat().is_some());
    wrapper.signal(Signal::SIGKILL);
    supervisor.until(Watched::is_gone);
}

#[test]
fn closing_the_terminal_of_a_session_leader_ends_the_job() {
    let fixture = Fixture::new("run-hangup");
    let terminal = fixture.on_terminal(&[], "sh solver a; true");
    let solver = fixture.process("a");
    drop(terminal);
    solver.until(Watched::is_gone);
    fixture.until_free();
}

#[test]
fn the_program_inherits_ignored_and_blocked_signals() {
    let inherited = ["env", "--ignore-signal=HUP,INT,QUIT,USR1,TERM,CHLD", "--block-signal=USR2"];
    let fixture = Fixture::new("run-masks").through(&inherited);
    let status = fixture.caller.page(&["run", "run-masks", "--", "cat", "/proc/self/status"]);
    let mask = |name| {
        let hex = status.lines().find_map(|line| line.strip_prefix(name)).expect(name);
        // The C library reserves signals from 32 on.
        u64::from_str_radix(hex.trim(), 16).expect("a mask") & 0x7fff_ffff
    };
    assert_eq!((mask("SigIgn:"), mask("SigBlk:")), (0x4207, 0x800));
}

#[test]
fn the_program_inherits_the_callers_descriptors_and_no_others() {
    let caller = "exec 7</bin/ls; ls /proc/self/fd; echo and; exec \"$0\" \"$@\"";
    let fixture = Fixture::new("run-fds").through(&["sh", "-c", caller]);
    let page = fixture.caller.page(&["run", "run-fds", "--", "/proc/self/fd/7", "/proc/self/fd"]);
    let (alone, wrapped) = page.split_once("and\n").expect("two listings");
    assert_eq!(alone, wrapped);
}

#[test]
fn ctrl_c_ends_a_shell_loop_whether_the_job_runs_or_is_queued() {
    let fixture = Fixture::new("run-loop");
    let repeat = "for i in 1 2; do \"$0\" \"$@\"; : >continued; done";
    let fixture = fixture.through(&["bash", "-c", repeat]);
    let mut terminal = fixture.on_terminal(&[], "echo ready; exec sleep 100");
    terminal.until("ready");
    terminal.types("\x03");
    assert_eq!(terminal.ends(), 130, "{}", terminal.seen);
    assert_eq!(fixture.seat(), None);

    fixture.occupy();
    let mut terminal = fixture.on_terminal(&["--wait", "5m"], "true");
    terminal.until("1 of 1");
    terminal.types("\x03");
    assert_eq!(terminal.ends(), 130, "{}", terminal.seen);
    assert!(shared().waiting("run-loop").is_empty());
    assert!(!fixture.has("continued"));
}

#[test]
fn a_foreground_program_reads_the_terminal_and_gets_each_signal_once() {
    let fixture = Fixture::new("run-once");
    let script = "for s in INT QUIT HUP ALRM; do trap \"n=\\$((n+1)); echo \\$n:$s\" $s; done
        trap 'exit $n' TERM; read line; echo read:$line; echo $$ >a; ulimit -c 0
        while :; do sleep 0.05; done";
    let mut terminal = fixture.on_terminal(&[], script);
    terminal.types("input\n");
    terminal.until("read:input");
    let program = fixture.process("a");
    let (_supervisor, wrapper) = program.ancestors();
    terminal.types("\x03");
    terminal.until("1:INT");
    // The wrapper may not have read the terminal's SIGINT yet, and a second would merge with it.
    let signals = [Signal::SIGQUIT, Signal::SIGINT, Signal::SIGHUP, Signal::SIGALRM];
    for (signal, line) in signals.into_iter().zip(["2:QUIT", "3:INT", "4:HUP", "5:ALRM"]) {
        wrapper.signal(signal);
        terminal.until(line);
    }
    wrapper.signal(Signal::SIGTERM);
    assert_eq!(terminal.ends(), 5, "{}", terminal.seen);
}

#[test]
fn signals_received_in_the_queue_are_not_delivered_later() {
    let fixture = Fixture::new("run-queued").through(&["nohup"]);
    let other = fixture.occupy();
    let mut running = fixture.start(&["--wait", "5m"], "sleep 0.3; exit 7");
    running.until_said("1 of 1");
    for signal in [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGHUP] {
        running.signal(signal);
    }
    fixture.caller.give_back(&other);
    let ended = running.finish();
    assert_eq!(ended.code, 7, "{}", ended.said);
}

#[test]
fn a_job_stopped_past_its_ttl_continues_with_a_new_seat() {
    let fixture = Fixture::new("run-fg");
    let mut shell = fixture.shell();
    shell.types("\"$1\" run run-fg --ttl 3s -- sh -c 'setsid sh solver b & exec sh solver a'\n");
    let job = [fixture.process("a"), fixture.process("b")];
    shell.types("\x1a");
    shell.until("Stopped");
    fixture.until_free();
    assert!(job.iter().all(Watched::is_stopped), "also the one that Ctrl-Z does not reach");
    shell.types("fg\n");
    shell.until("continuing the job");
    job.iter().for_each(|process| process.until(Watched::is_running));
    assert!(fixture.seat().is_some());

    // If the seat is taken meanwhile, the job stays stopped until it is free.
    shell.seen.clear();
    shell.types("\x1a");
    shell.until("Stopped");
    let other = fixture.occupy();
    shell.types("fg\n");
    shell.until("1 of 1");
    job.iter().for_each(|process| process.until(Watched::is_stopped));
    fixture.caller.give_back(&other);
    job.iter().for_each(|process| process.until(Watched::is_running));
    shell.types("\x03");
    job.iter().for_each(|process| process.until(Watched::is_gone));
}

#[test]
fn death_by_a_real_time_signal_is_reported() {
    let fixture = Fixture::new("run-realtime");
    let ended =
        fixture.start(&[], "(sh -c 'sleep 0.1; kill -41 $$' &) | cat; kill -40 $$").finish();
    assert_eq!(ended.code, 128 + 40, "{}", ended.said);
}
