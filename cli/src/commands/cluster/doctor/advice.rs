//! Completes the commands in the doctor's advice, so that they work in the shell that ran it.

use std::path::{Path, PathBuf};

use admin::context::{Target, environment};
use admin::doctor::finding::{FORM, INSTALL_CERTIFICATE};
use admin::global::Global;
use plan::PlanDir;

use super::super::plan::quoted;

/// How the doctor found the cluster.
pub(super) struct Site<'a> {
    global: &'a Global,
    /// The CA's directory, if the CA file is in one.
    pki: Option<&'a Path>,
    plan: Option<PlanDir<'a>>,
}

impl<'a> Site<'a> {
    pub(super) fn of(global: &'a Global, target: &'a Target) -> Self {
        let dir = common::files::parent(&target.ca);
        let plan = PlanDir::owning(dir);
        let pki = (plan.is_some() || dir.join("ca.key").exists()).then_some(dir);
        Self { global, pki, plan }
    }

    /// The advice for this cluster's kind of installation, with complete commands.
    pub(super) fn adapt(&self, advice: &str) -> String {
        let Some(plan) = self.plan else { return self.complete_commands(advice) };
        let form = match plan.growth() {
            Ok(_) => "join the nodes to the single server with `trine cluster grow`",
            Err(_) => "form it with `trine cluster form`",
        };
        let install = "run `trine cluster plan` and install the node's bundle";
        self.complete_commands(&advice.replace(FORM, form).replace(INSTALL_CERTIFICATE, install))
    }

    /// Adds flags to each command between backticks.
    pub(super) fn complete_commands(&self, text: &str) -> String {
        let complete = |(index, part): (usize, &str)| match index % 2 {
            1 => [vec![part.to_owned()], self.flags(part)].concat().join(" "),
            _ => part.to_owned(),
        };
        text.split('`').enumerate().map(complete).collect::<Vec<_>>().join("`")
    }

    fn flags(&self, command: &str) -> Vec<String> {
        let dir_flag = |dir: Option<&Path>| Vec::from_iter(dir.map(|it| flag("--dir", it)));
        let plan = dir_flag(self.plan.map(|plan| plan.0));
        let context = self.global.context.clone();
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["trine", "cluster", "plan" | "form" | "grow" | "rotate-ca", ..] => plan,
            ["trine", "cluster", "replace", ..] => [plan, self.cluster_flags(context)].concat(),
            ["trine", "pki", "renew" | "list", ..] => dir_flag(self.pki),
            ["trine", "node" | "balancer", ..] => Vec::new(),
            ["trine", ..] => self.cluster_flags(context),
            // sudo does not pass on the environment.
            ["sudo", "trine", "license", ..] => {
                let inherited = environment("TRINE_CREDENTIALS").or(environment("TRINE_CONTEXT"));
                self.cluster_flags(context.or(inherited.map(PathBuf::from)))
            }
            _ => Vec::new(),
        }
    }

    fn cluster_flags(&self, context: Option<PathBuf>) -> Vec<String> {
        let host = self.global.host.iter().map(|hosts| flag("--host", Path::new(hosts)));
        context.iter().map(|file| flag("--context", file)).chain(host).collect()
    }
}

fn flag(name: &str, value: &Path) -> String {
    format!("{name} {}", quoted(value))
}
