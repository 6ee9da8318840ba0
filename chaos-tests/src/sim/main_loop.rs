//! The simulation's main loop, and the host control that is possible only between two steps.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use node::store::sim_disk::Survives;
use turmoil::Sim;

use super::machine::Machine;
use super::{CONTROL_HOST, EPOCH, SIMULATED_TIME_MAX, SimResult, Simulation};
use crate::invariants::InvariantViolation;
use crate::report::coverage;

/// A deferred action that needs the [`Sim`], so it runs between two steps.
pub(crate) type DeferredAction = Box<dyn FnOnce(&mut Sim<'_>)>;

/// Adds a machine to the simulation. Its node starts with the next step.
pub(crate) fn add_machine(turmoil: &mut Sim<'_>, machine: Rc<Machine>) {
    turmoil.host(machine.name().to_owned(), move || {
        let machine = machine.clone();
        async move { machine.run().await }
    });
}

impl Simulation {
    /// Runs `scenario` to its end, or until the first failure.
    pub(crate) fn run(
        &self,
        scenario: impl AsyncFnOnce(Self) -> SimResult + 'static,
    ) -> Result<(), InvariantViolation> {
        let mut turmoil = turmoil::Builder::new()
            .rng_seed(self.inner.seed.number())
            .epoch(UNIX_EPOCH + Duration::from_secs(EPOCH))
            .simulation_duration(SIMULATED_TIME_MAX)
            .tick_duration(self.inner.timing.step)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(self.inner.timing.latency_max)
            .tcp_capacity(65_536)
            .build();
        let machines = self.machines();
        if self.inner.is_single_server.get() {
            // The other two machines exist for the faults that name them, and run nothing.
            machines[1..].iter().for_each(|it| turmoil.host(it.name(), std::future::pending));
            turmoil.host(machines[0].name().to_owned(), move || {
                let machines = machines.clone();
                async move { Machine::run_together(&machines).await }
            });
        } else {
            machines.into_iter().for_each(|machine| add_machine(&mut turmoil, machine));
        }
        let sim = self.clone();
        turmoil.client(CONTROL_HOST, async move { scenario(sim).await });
        loop {
            // A panic in a node or in the scenario propagates out of `step`.
            let stepped = catch_unwind(AssertUnwindSafe(|| turmoil.step()));
            let at = turmoil.elapsed();
            self.inner.now.stepped(at);
            let ended = stepped
                .map_err(|panic| format!("a panic after {at:?}: {}", panic_message(&*panic)))
                .and_then(|ended| {
                    ended.map_err(|error| format!("the simulation failed after {at:?}: {error}"))
                })
                .map_err(InvariantViolation::run)?;
            self.inspect(at)?;
            if let Some(violation) = self.inner.violation.take() {
                return Err(violation);
            }
            if ended {
                return Ok(());
            }
            if self.inner.supervised.get() {
                self.supervise(&mut turmoil).map_err(InvariantViolation::run)?;
            }
            self.run_deferred(&mut turmoil);
        }
    }

    fn inspect(&self, at: Duration) -> Result<(), InvariantViolation> {
        match &mut *self.inner.inspector.borrow_mut() {
            Some(inspector) => inspector.check(&self.inner, at),
            None => Ok(()),
        }
    }

    fn run_deferred(&self, turmoil: &mut Sim<'_>) {
        for machine in &self.machines() {
            if let Some((kind, point, survives)) = machine.crash_trigger().take_triggered() {
                self.note(format_args!("{} crashes at {kind:?} {point:?}", machine.name()));
                self.record_coverage(coverage::of_crash_point(kind, point, survives));
                let point = format!("{kind:?} {point:?}");
                *self.inner.crash_point_counts.borrow_mut().entry(point).or_default() += 1;
                self.cut_power(turmoil, machine, survives);
            }
        }
        self.inner.deferred.take().into_iter().for_each(|action| action(turmoil));
    }

    /// Cuts a machine's power. `survives` says which unsynced writes its disk keeps.
    pub(crate) fn cut_power(
        &self,
        turmoil: &mut Sim<'_>,
        machine: &Rc<Machine>,
        survives: Survives,
    ) {
        self.record_coverage(coverage::of_crash(machine.disk().unsynced(), survives));
        for machine in self.process_of(machine) {
            turmoil.crash(machine.name());
            machine.lose_power(survives);
            self.inner.trace.begin(machine.name(), "down");
        }
    }

    /// Restores a machine's power and starts its node.
    pub(crate) fn restore_power(&self, turmoil: &mut Sim<'_>, machine: &Rc<Machine>) {
        for machine in self.process_of(machine) {
            machine.power_on();
            self.inner.trace.end(machine.name(), None);
            turmoil.bounce(machine.name());
        }
    }

    /// Returns the machines whose nodes share a process with this one: all, in a single server.
    pub(crate) fn process_of(&self, machine: &Rc<Machine>) -> Vec<Rc<Machine>> {
        if self.inner.is_single_server.get() { self.machines() } else { vec![Rc::clone(machine)] }
    }

    /// Schedules `action` to run before the next step, and waits for one step.
    pub(crate) async fn between_steps(&self, action: impl FnOnce(&mut Sim<'_>) + 'static) {
        self.inner.deferred.borrow_mut().push(Box::new(action));
        tokio::time::sleep(self.inner.timing.step).await;
    }

    /// Reports an invariant violation. The run ends after the current step.
    pub(crate) fn fail(&self, invariant: &'static str, how: String) {
        self.inner
            .violation
            .borrow_mut()
            .get_or_insert(InvariantViolation { law: invariant.into(), how });
    }
}

fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().cloned();
    text.or_else(|| payload.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default()
}
