//! The conformance program of the Rust client. README.md describes the protocol.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use tokio::sync::mpsc;
use trine_client::borrow::{self, Borrow, BorrowError};
use trine_client::content::Protected;
use trine_client::local::{self, Portal};
use trine_client::proof::{self, ProofError, VendorRoot, Verifier};
use trine_client::{
    AcquireError, CallError, Client, Item, Loss, Options, OptionsError, Seat, Standing, sign_in,
};
use trine_sdk::log;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (send, mut lines) = mpsc::unbounded_channel();
    thread::spawn(move || {
        io::stdin().lines().map_while(io::Result::ok).try_for_each(|it| send.send(it))
    });
    let mut app = App::default();
    while let Some(line) = lines.recv().await {
        let words: Vec<_> = line.split('\t').collect();
        let canceled = async {
            while lines.recv().await.is_some_and(|line| line == "ping") {
                println!("pong");
            }
        };
        tokio::select! {
            biased;
            result = app.run(&words) => match result {
                Ok(fields) => println!("{}", [vec!["ok".to_owned()], fields].concat().join("\t")),
                Err(error) => println!("error\t{}\t{error}", cause(&*error)),
            },
            () = canceled => println!("error\tCANCELED\tCANCELED\tthe future was dropped"),
        }
    }
    mem::forget(app);
}

#[derive(Default)]
struct App {
    client: Option<Client>,
    seats: Vec<Seat>,
    roots: Vec<VendorRoot>,
}

impl App {
    async fn run(&mut self, words: &[&str]) -> Result<Vec<String>> {
        let options: BTreeMap<_, _> = words.iter().filter_map(|it| it.split_once('=')).collect();
        let (local, borrowed) = (local::Store::from_env()?, borrow::Store::from_env()?);
        let local = self.roots.iter().cloned().fold(local, local::Store::vendor_root);
        match *words {
            ["client", ..] => self.client = Some(connect(&options).await?),
            ["acquire", products, ..] => return self.acquire(products, &options).await,
            ["labels", name] => {
                let it = self.seats[0].details();
                let day = it.valid_through().unwrap_or_default();
                return Ok(vec![it.licensee, it.fields[name].clone(), day]);
            }
            ["info"] => {
                let (grant, details) = (self.seats[0].current_grant(), self.seats[0].details());
                return Ok(vec![
                    grant.product,
                    details.count.to_string(),
                    grant.token.to_string(),
                    grant.feature_map.to_string(),
                    grant.feature_text,
                    u8::from(details.borrowed).to_string(),
                ]);
            }
            ["risk"] => {
                let Standing::AtRisk { why, .. } = self.seats[0].standing() else {
                    return Ok(vec![String::new(); 2]);
                };
                return Ok(vec![why.reason.as_str().into(), why.code().into()]);
            }
            ["check"] => check(self.seats[0].standing())?,
            ["wait-usable"] => {
                self.seats[0].until_usable().await.or_else(|loss| check(Standing::Lost(loss)))?;
            }
            ["activity"] => self.seats[0].report_activity(),
            ["release"] => {
                for seat in self.seats.drain(..) {
                    seat.release().await?;
                }
            }
            ["forget"] => mem::forget(mem::take(self)),
            ["verify", file, product] => {
                let proof = self.seats[0].proof().ok_or("no proof")?;
                let verified = Verifier::new(vec![root(file)?]).verify(proof.as_bytes())?;
                verified.covers(product, None)?;
                return Ok(vec![verified.claim().token.to_string()]);
            }
            ["open", file, out] => {
                let key = self.seats[0].content_key().await?;
                let mut plaintext = Protected::open(File::open(file)?)?.decrypt(&key)?;
                io::copy(&mut plaintext, &mut File::create(out)?)?;
            }
            ["call", function, text, ref portal @ ..] => {
                let portal = portal.first().map(|url| Portal::new(url));
                let output = self.seats[0].call(portal.as_ref(), function, text.as_bytes()).await?;
                return Ok(vec![String::from_utf8(output)?]);
            }
            ["consume", product, units, ref id @ ..] => {
                let mut consume = self.client().consume(product, units.parse()?);
                if let [id] = id {
                    consume = consume.id(id.parse()?);
                }
                return Ok(vec![consume.send().await?.remaining.to_string()]);
            }
            ["products"] => {
                let products = self.client().products().await?.into_iter();
                return Ok(products
                    .map(|it| format!("{}={}", it.name, it.total.unwrap_or(0)))
                    .collect());
            }
            ["holders", product] => {
                let holders = self.client().holders(product).await?;
                return Ok(holders.into_iter().map(|holder| holder.user).collect());
            }
            ["borrow", product, period, features] => {
                let borrow = Borrow::new(product, ms(period)?).features(features.parse()?);
                self.client().borrow(&borrow, &borrowed).await?;
            }
            ["extend", product, period] => {
                self.client().extend_borrowed(product, ms(period)?, &borrowed).await?;
            }
            ["return", product] => self.client().return_borrowed(product, &borrowed).await?,
            ["borrowed", file, product] => {
                return Ok(vec![borrowed.check(product, &root(file)?)?.count.to_string()]);
            }
            ["activate", url, ticket] => drop(local.activate(ticket, &Portal::new(url)).await?),
            ["trial", url, product, email] => {
                drop(local.start_trial(product, Some(email), &Portal::new(url)).await?)
            }
            ["replace", url, ticket] => {
                drop(local.replace_machine(ticket, None, &Portal::new(url)).await?)
            }
            ["sync"] => drop(local.sync(None, None).await?),
            ["deactivate", product] => local.deactivate(product, None).await?,
            ["request", file, out] => fs::write(out, local.request(&root(file)?)?)?,
            ["install", file] => drop(local.install(&fs::read(file)?)?),
            ["receipt", product, out] => fs::write(out, local.deactivate_offline(product)?)?,
            ["licenses"] => return Ok(local.status().into_iter().map(|it| it.product).collect()),
            ["problems"] => {
                let problems = local.status().into_iter().map(|license| match license.problem {
                    Some(why) => format!("{}/{}", why.reason.as_str(), why.code()),
                    None => "/".to_owned(),
                });
                return Ok(problems.collect());
            }
            ["pin", file] => self.roots.push(root(file)?),
            ["log"] => {
                mem::forget(log::capture());
                thread::spawn(|| {
                    while let Ok(record) = log::next().wait() {
                        println!("log\t{}\t{}", record.level, record.message);
                    }
                });
            }
            ["sign-in", url, ticket] => {
                sign_in::Store::from_env()?.with_ticket(&Portal::new(url), ticket).await?;
            }
            ["sign-in", url] => {
                let pending = sign_in::Store::from_env()?.begin(&Portal::new(url)).await?;
                println!("approve\t{}\t{}", pending.url, pending.user_code);
                pending.wait().await?;
            }
            ["join", code] => drop(trine_client::join::Store::for_user()?.join(code).await?),
            ["join", code, _] => {
                drop(trine_client::join::Store::for_all_users()?.join(code).await?)
            }
            ["sign-out", url] => sign_in::Store::from_env()?.sign_out(url).await?,
            ["bench", product, rounds] => return self.bench(product, rounds.parse()?).await,
            _ => panic!("unknown command {words:?}"),
        }
        Ok(Vec::new())
    }

    async fn acquire(
        &mut self,
        names: &str,
        options: &BTreeMap<&str, &str>,
    ) -> Result<Vec<String>> {
        let names: Vec<_> = names.split(',').collect();
        let mut request = self.client().acquire(names[0]);
        let others = options.get("others").map_or(Ok(0), |it| it.parse())?;
        let item = |name: &str| Item::new(name).features(others);
        for (&name, &value) in options {
            request = match name {
                "wait" => request.wait(ms(value)?),
                "ttl" => request.ttl(ms(value)?),
                "count" => request.count(value.parse()?),
                "version" => request.version(value),
                "features" => request.features(value.parse()?),
                "others" => request,
                "or" => request.or(item(value)),
                "pause" => request.pause_limit(ms(value)?),
                "reacquire" => request.reacquire(),
                _ => panic!("unknown option {name}"),
            };
        }
        let request = request.on_place(|at| println!("queued\t{}\t{}", at.position, at.length));
        self.seats = request.and_all(names[1..].iter().map(|it| item(it))).send().await?;

        let mut standing = self.seats[0].watch();
        tokio::spawn(async move {
            while let Ok(lost) = standing.wait_for(|it| !it.is_usable()).await.map(|it| it.clone())
            {
                if let Err(error) = check(lost) {
                    println!("lost\t{}", cause(&*error));
                }
                if standing.wait_for(Standing::is_usable).await.is_err() {
                    break;
                }
            }
        });
        Ok(self.seats.iter().map(|seat| seat.grant().product.clone()).collect())
    }

    async fn bench(&self, product: &str, rounds: usize) -> Result<Vec<String>> {
        let mut times = Vec::new();
        for _ in 0..rounds {
            #[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
            let start = Instant::now();
            let seat = self.client().acquire(product).send().await?;
            times.push(start.elapsed().as_micros().to_string());
            seat.release().await?;
        }
        Ok(times)
    }

    fn client(&self) -> &Client {
        self.client.as_ref().expect("the first command is `client`")
    }
}

async fn connect(given: &BTreeMap<&str, &str>) -> Result<Client> {
    let mut options = match given.get("root") {
        Some(file) if given.contains_key("discover") => Options::discover(root(file)?),
        Some(file) => Options::for_vendor(root(file)?),
        None => Options::from_env(),
    }?;
    for (&name, &value) in given {
        options = match name {
            "root" | "discover" => options,
            "timeout" => options.patience(ms(value)?),
            "user" => options.user(value),
            "auto_sync" => options.auto_sync(value == "1"),
            _ => panic!("unknown option {name}"),
        };
    }
    Ok(Client::connect(options).await?)
}

fn check(standing: Standing) -> Result<()> {
    match standing {
        Standing::Held { .. } | Standing::AtRisk { .. } => Ok(()),
        Standing::Overdue { why: Some(why) }
        | Standing::Lost(Loss::Ended(why) | Loss::Revoked(why)) => {
            Err(CallError::Refused(why).into())
        }
        other => Err(format!("{other:?}").into()),
    }
}

/// The reason and the code.
fn cause(error: &(dyn Error + 'static)) -> String {
    let code = (error.downcast_ref().map(CallError::code))
        .or(error.downcast_ref().map(AcquireError::code))
        .or(error.downcast_ref().map(BorrowError::code));
    format!("{}\t{}", reason(error), code.unwrap_or(reason(error)))
}

fn reason(error: &(dyn Error + 'static)) -> &'static str {
    (error.downcast_ref::<CallError>().map(|it| it.reason().as_str()))
        .or(error.downcast_ref::<AcquireError>().map(|it| it.reason().as_str()))
        .or(error.downcast_ref::<BorrowError>().map(BorrowError::reason))
        .or(error.is::<OptionsError>().then_some("CONFIG"))
        .or(error.is::<ProofError>().then_some("PROOF_REFUSED"))
        .or(error.is::<io::Error>().then_some("CONTENT_UNREADABLE"))
        .unwrap_or("OTHER")
}

fn root(file: &str) -> Result<VendorRoot> {
    Ok(proof::vendor_root(&fs::read(file)?)?)
}

fn ms(text: &str) -> Result<Duration> {
    Ok(Duration::from_millis(text.parse()?))
}
