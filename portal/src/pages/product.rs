//! The product form. It asks where the license runs and how it is sold, and then shows the fields
//! that apply. A field with a value is always shown, so no hidden field affects what is sold.

use serde_json::{Value, json};
use web::Form;

use super::editor::{Editor, Field, Kind, menu};
use super::offer::Relevance::{self, Never, Rare, Usual};
use super::offer::{Choices, Offer, RUNS_ON, RunsOn, SOLD_AS, SoldAs, answers_for, choice};
use super::terms::{self, TERMS};
use super::visit::{Reply, Visit};
use crate::db::Tx;
use crate::error::{Checks, Error, Result, parse};
use crate::money;

const GRACE_DAYS: u32 = 14;
/// What the form proposes for a new product. The API has no default.
const OUTAGE_TOLERANCE: (&str, &str) = ("outage_tolerance", "15m");
const MACHINE_CHANGES: (&str, &str) = ("machine_changes", "3");
const QUESTIONS: [&str; 2] = ["runs_on", "sold_as"];
/// The terms that the first question sets.
const PLACE_TERMS: [&str; 2] = ["hosting", "hosted"];

pub(super) async fn edit(visit: Visit) -> Reply {
    visit.actor.require_admin()?;
    let title = if visit.id.is_some() { "Product" } else { "New product" };
    let (mut tx, mut editor) = (visit.begin().await?, Editor::new(&visit, title, "/products"));
    let mut answers = <[String; 2]>::default();
    if let Some(id) = visit.id {
        editor.initial = stored(&mut tx, id).await?;
        answers = QUESTIONS.map(|it| editor.initial[it].as_str().unwrap_or_default().to_owned());
    }
    let form = visit.form.as_ref();
    if let Some(form) = form {
        answers = QUESTIONS.map(|it| form.text(it).into_owned());
    }
    let is_current = form.is_some_and(|form| form.text("answers") == answers.join(" "));
    editor.add("", questions());
    let chosen = choice(RUNS_ON, &answers[0]).zip(choice(SOLD_AS, &answers[1]));
    if check_answers(&answers).is_err()
        && visit.id.is_none()
        && form.is_none_or(|it| it.all("item").next().is_none())
    {
        editor.explanation = "Your answers decide which fields the form asks for.".into();
        editor.button = "Continue";
        return Err(editor.ask_again(check_answers(&answers)));
    }

    let (runs_on, sold_as) = chosen.unwrap_or((RunsOn::Cluster, SoldAs::Once));
    let is_set = |name: &str| editor.has_value(&Field::text(name, ""));
    let offer = Offer {
        runs_on,
        sold_as,
        place_varies: ["defaults.places", "allowed.hosting", "allowed.hosted"]
            .into_iter()
            .any(is_set),
        may_subscribe: ["defaults.subscription", "allowed.subscription"].into_iter().any(is_set),
    };
    let withdrawn = match form {
        Some(form) if visit.id.is_none() && !is_current => propose(&mut editor, form, &offer),
        _ => None,
    };
    editor.fills_new_fields = visit.id.is_none() && form.is_some() && !is_current;
    editor.answers = Some(answers.join(" "));
    add_fields(&mut editor, &visit, &mut tx, &offer, withdrawn).await?;
    if let Some(form) = form {
        let checked = check_answers(&answers);
        if checked.is_err() || !is_current || !form.bytes("update").is_empty() {
            if form.all("item").next().is_some() {
                editor.note = "Nothing is saved yet. Check the fields below, and then save.";
            }
            return Err(editor.ask_again(checked));
        }
    }

    editor.fixed = json!({"unrestricted": false, "public_trial": false});
    if let Some(form) = form {
        editor.fixed["defaults"] = place(&editor.initial, runs_on, &answers[0]);
        // An empty field removes the text. A form without the field keeps it.
        if form.all("activation_instructions").next().is_some() {
            editor.fixed["activation_instructions"] = "".into();
        }
    }
    let mut input: Value = editor.input()?;
    editor.check(check_kind_of_sale(&input["defaults"], &answers[1]))?;
    if let Some(fields) = input.as_object_mut() {
        fields.retain(|name, _| !QUESTIONS.contains(&name.as_str()));
    }
    // A payment can be late, and a site needs time to fetch its renewal.
    if visit.id.is_none() && input["defaults"]["renew_on_payment"] == true {
        let grace = &mut input["defaults"]["grace_days"];
        *grace = if grace.is_null() { GRACE_DAYS.into() } else { grace.take() };
    }
    // The rule that allows a machine can be entered after the tolerance was proposed.
    let (term, proposed) = OUTAGE_TOLERANCE;
    if visit.id.is_none()
        && form.is_some_and(|form| is_local(form, &offer))
        && input["defaults"]["places"].is_null()
        && input["defaults"][term] == proposed
    {
        input["defaults"][term] = Value::Null;
    }
    let input = editor.check(in_minor_units(input).and_then(parse))?;
    editor.check(tx.save_product(visit.id, input).await)?;
    visit.commit(tx, "/products", "Saved the product.").await
}

/// A product as the form shows it.
async fn stored(tx: &mut Tx, id: i64) -> Result<Value> {
    let product = tx.product(id).await?;
    let mut values = json!(product);
    if let Some((royalty, currency)) = product.royalty.zip(product.currency) {
        let amount = money::show(royalty.into(), &currency);
        values["royalty"] = amount.replace(',', "").split(' ').next().into();
    }
    for (question, answer) in QUESTIONS.into_iter().zip(answers_for(&values["defaults"])) {
        values[question] = answer.into();
    }
    Ok(values)
}

fn questions() -> Vec<Field> {
    fn question<T: 'static>(name: &str, label: &str, choices: Choices<T>) -> Field {
        Field::text(name, label).labeled(choices.iter().map(|it| (it.1, it.2)))
    }
    vec![
        question("runs_on", "Runs on", RUNS_ON).hint("A server or cluster shares floating seats"),
        question("sold_as", "Sold as", SOLD_AS).hint("You can add terms of another kind too"),
    ]
}

fn check_answers([runs_on, sold_as]: &[String; 2]) -> Result<()> {
    let (place, mut checks) = (choice(RUNS_ON, runs_on), Checks::default());
    checks.require("runs_on", place.is_some(), "Choose where the license runs.");
    checks.require("sold_as", choice(SOLD_AS, sold_as).is_some(), "Choose how it is sold.");
    let fits = place.is_none_or(|place| place.allows(sold_as));
    checks.require("sold_as", fits, "A device quota needs the customer's server or cluster.");
    checks.finish()
}

/// Refuses terms that would sell something other than the second answer says.
fn check_kind_of_sale(defaults: &Value, sold_as: &str) -> Result<()> {
    let mut checks = Checks::default();
    for &(_, term, _) in &SOLD_AS[1..] {
        let (field, is_set) = (format!("defaults.{term}"), !defaults[term].is_null());
        checks.require(&field, is_set || term != sold_as, "Enter this, or change Sold as.");
        let message = "A one-time purchase does not have this. Clear it, or change Sold as.";
        checks.require(&field, !is_set || sold_as != "once", message);
    }
    checks.finish()
}

/// The terms for the first answer. An unchanged answer keeps the stored ones.
fn place(stored: &Value, runs_on: RunsOn, answer: &str) -> Value {
    if stored["runs_on"] == answer {
        PLACE_TERMS.into_iter().map(|term| (term, stored["defaults"][term].clone())).collect()
    } else if runs_on.is_hosted() {
        json!({"hosted": answer})
    } else {
        json!({"hosting": answer})
    }
}

/// Proposes a term for a new product's place. Returns the proposal for other places if the form
/// still has it, because nobody entered that value.
fn propose(editor: &mut Editor<'_>, form: &Form, offer: &Offer) -> Option<&'static str> {
    let ((term, value), other) = match is_local(form, offer) {
        true => (MACHINE_CHANGES, OUTAGE_TOLERANCE),
        false => (OUTAGE_TOLERANCE, MACHINE_CHANGES),
    };
    if offer.relevance(term) == Usual {
        editor.initial["defaults"][term] = value.into();
    }
    let is_untouched = form.text(&format!("defaults.{}", other.0)) == other.1;
    (is_untouched && form.bytes("defaults.places").is_empty()).then_some(other.0)
}

/// Whether the product can be sold for a machine or drive, which has no server to lose.
fn is_local(form: &Form, offer: &Offer) -> bool {
    let rule = form.text("allowed.hosting");
    offer.runs_on.is_local() || ["machine", "drive", "any"].iter().any(|it| rule.contains(it))
}

async fn add_fields(
    editor: &mut Editor<'_>,
    visit: &Visit,
    tx: &mut Tx,
    offer: &Offer,
    withdrawn: Option<&str>,
) -> Result<()> {
    let (groups, mut others) =
        (tx.product_groups(&menu(None)).await?, tx.products(&menu(None)).await?);
    let when = |applies: bool, otherwise: Relevance| if applies { Usual } else { otherwise };
    let is_stored = visit.id.is_some();
    let is_metered = matches!(offer.sold_as, SoldAs::Units | SoldAs::Devices);
    let is_public = offer.sold_as == SoldAs::Trial && offer.runs_on == RunsOn::Machine;
    let item = Field::text("item", "Item").hint("Its title or number in your catalog");
    let name =
        Field::text("name", "License name").hint("What applications request, such as cad-pro");
    let code = Field::new(Kind::Number, "code", "Product code").hint("Assigned if left empty");
    let royalty = Field::text("royalty", "Royalty").hint("Per device or unit, such as 1.50");
    let since = Field::text("royalty_since", "Price applies since")
        .hint("By default now. An earlier day or time in UTC corrects booked use");
    let has_price = is_metered || editor.has_value(&royalty);
    let public = Field::new(Kind::Flag, "public_trial", "Public trial")
        .hint("Any machine gets this item once, without a ticket");
    let archived =
        Field::new(Kind::Flag, "archived", "Archived").hint("Stops sales, but not renewals");
    let mut more = Vec::new();
    let catalog = vec![
        (item, Usual),
        (name, Usual),
        (Field::row("product_group_id", "Product group", &groups), Usual),
        (code, Rare),
        (royalty, when(has_price, Rare)),
        (Field::text("currency", "Currency").hint("Such as EUR"), when(has_price, Rare)),
        (since, if is_stored { when(has_price, Rare) } else { Never }),
        (public, when(is_public, Never)),
        (archived, when(is_stored, Never)),
    ];
    let catalog = sort(editor, catalog, &mut more);
    editor.section("Catalog", "", catalog);

    let unrestricted = Field::new(Kind::Flag, "unrestricted", "Allow terms without a rule")
        .hint("Sellers may then set or remove them freely");
    let keys = Field::new(Kind::Flag, "unrestricted_keys", "Let your API keys choose terms")
        .hint("Only the keys of your administrators and staff may set terms without a rule");
    let (mut usual, mut rules) = (Vec::new(), Vec::new());
    let freedoms = sort(editor, vec![(unrestricted, Rare), (keys, Rare)], &mut rules);
    for term in TERMS {
        let (name, kind, label, hint) = *term;
        let relevance = offer.relevance(name);
        let mut default = terms::field("defaults.", term, None);
        if name == "grace_days" && !is_stored {
            default =
                default.hint(&format!("{hint}; with renewal on payment, by default {GRACE_DAYS}"));
        }
        if !PLACE_TERMS.contains(&name) && withdrawn != Some(name) {
            usual.extend(sort(editor, vec![(default, relevance)], &mut more));
        }
        let kind = if kind == Kind::LastDay { kind } else { Kind::Text };
        let rule = Field::new(kind, &format!("allowed.{name}"), &format!("{label}: allowed"));
        let rule = match relevance {
            _ if offer.is_quantity(name) => {
                (rule.hint("What a seller may choose, such as 1..100"), Usual)
            }
            Never => (rule, Never),
            Usual | Rare => (rule, Rare),
        };
        usual.extend(sort(editor, vec![rule], &mut rules));
    }
    usual.extend(freedoms);
    let about = "These are the defaults of a new ticket. A seller may change only those that have \
                 allowed values, such as `5, 30, 60..90, none` or `any`.";
    editor.section("Terms", about, usual);

    let instructions =
        Field::new(Kind::Lines, "activation_instructions", "Activation instructions");
    let hint = "For the buyer's page and mail, in up to 2,000 characters. {code} becomes the \
                ticket's code, and {portal} this portal's address. Without them, the buyer gets \
                the trine command for where the license runs.";
    editor.add("", vec![instructions.hint(hint)]);
    editor.add("More terms", more);
    editor.add("Allowed values", rules);
    others.items.retain(|it| Some(it.id) != visit.id && it.includes.is_empty());
    let includes = Field::row("includes", "Also licenses", &others).multiple();
    // A stored suite keeps the field, so that a form without a ticked box empties it.
    let is_suite = editor.has_value(&includes) || editor.initial["includes"].get(0).is_some();
    if is_suite || (!others.items.is_empty() && offer.sold_as != SoldAs::Devices) {
        editor.add("Suite", vec![includes.hint("One ticket and one activation cover them all")]);
    }
    Ok(())
}

/// Returns the fields that are usual or have a value, and adds the other rare ones to `folded`.
fn sort(
    editor: &Editor<'_>,
    fields: Vec<(Field, Relevance)>,
    folded: &mut Vec<Field>,
) -> Vec<Field> {
    let mut shown = Vec::new();
    for (field, relevance) in fields {
        if relevance == Usual || editor.has_value(&field) {
            shown.push(field);
        } else if relevance == Rare {
            folded.push(field);
        }
    }
    shown
}

/// The form takes a royalty as money, and the API in minor units.
fn in_minor_units(mut input: Value) -> Result<Value> {
    let Some(amount) = input["royalty"].as_str() else { return Ok(input) };
    let currency = input["currency"].as_str().unwrap_or_default().to_ascii_uppercase();
    let decimals = money::decimals(&currency);
    let (whole, fraction) = amount.split_once('.').unwrap_or((amount, ""));
    let minor = format!("{whole}{fraction:0<decimals$}").parse::<u32>().ok();
    let example = money::show(150, &currency);
    let why = format!("Enter an amount such as {}.", example.split(' ').next().unwrap_or_default());
    let minor = minor.filter(|_| fraction.len() <= decimals);
    input["royalty"] = minor.ok_or_else(|| Error::field("royalty", why))?.into();
    Ok(input)
}
