//! One file per verb. Each holds its flags, its help, what it does and what it prints.

pub(crate) mod account;
pub mod acquire;
#[cfg(unix)]
pub(crate) mod agent;
pub mod borrow;
pub(crate) mod call;
pub mod cluster;
pub mod completions;
pub(crate) mod console;
pub(crate) mod device;
pub(crate) mod join;
pub mod license;
pub(crate) mod linux_only;
pub mod lmstat;
pub(crate) mod local;
pub(crate) mod login;
pub(crate) mod machine;
pub(crate) mod man;
pub mod pki;
pub mod policy;
pub(crate) mod products;
pub mod proof;
pub mod release;
pub mod renew;
pub mod run;
pub mod seats;
mod seats_at_stake;
pub(crate) mod serve;
pub(crate) mod slurm;
pub mod token;
pub mod trust;
pub mod units;
#[cfg(unix)]
pub mod up;
pub mod usage;
pub mod vendor;
pub(crate) mod why;

use admin::call::Call;
use admin::terminal::Console;
use admin::world::World;
use common::exit::Exit;
use common::failure::Failure;
use common::text::product_name;

use crate::args::{Cli, Verb};

/// Does what the command line asks.
pub fn run(cli: Cli, console: Console, world: World) -> Result<Exit, Failure> {
    let call = Call { global: cli.global, console, world };
    match cli.verb {
        Verb::Demo(demo) => demo.run(&call),
        Verb::Drill(drill) => drill.run(&call),
        Verb::Bench(bench) => bench.run(&call),
        Verb::Up(up) => up.run(&call),
        Verb::Console(console) => console.run(&call),
        Verb::Serve(serve) => serve.run(&call),
        Verb::Notify(notify) => notify.run(&call),
        Verb::Local(local) => local.run(&call),
        Verb::Login(login) => login.run(&call),
        Verb::Logout(logout) => logout.run(&call),
        Verb::Join(join) => join.run(&call),
        Verb::Machine(machine) => machine.run(&call),
        Verb::Slurm(slurm) => slurm.run(&call),
        Verb::Node(node) => node.run(&call),
        Verb::Balancer(balancer) => balancer.run(&call),
        Verb::Agent(agent) => agent.run(&call),
        Verb::Pki(pki) => pki.run(&call),
        Verb::Policy(policy) => policy.run(&call),
        Verb::Cluster(cluster) => cluster.run(&call),
        Verb::License(license) => license.run(&call),
        Verb::Vendor(vendor) => vendor.run(&call),
        Verb::Account(account) => account.run(&call),
        Verb::Token(token) => token.run(&call),
        Verb::Trust(trust) => trust.run(&call),
        Verb::Acquire(acquire) => acquire.run(&call),
        Verb::Call(function) => function.run(&call),
        Verb::Renew(renew) => renew.run(&call),
        Verb::Release(release) => release.run(&call),
        Verb::Borrow(borrow) => borrow.run(&call),
        Verb::Return(command) => command.run(&call),
        Verb::Lmstat(lmstat) => lmstat.run(&call),
        Verb::Run(run) => run.run(&call),
        Verb::Device(device) => device.run(&call),
        Verb::Units(units) => units.run(&call),
        Verb::Products(products) => products.run(&call),
        Verb::Why(why) => why.run(&call),
        Verb::Seats(seats) => seats.run(&call),
        Verb::Usage(usage) => usage.run(&call),
        Verb::Man(man) => man.run(&call),
        Verb::Proof(proof) => proof.run(&call),
        Verb::Completions(completions) => completions.run(&call),
    }
}
