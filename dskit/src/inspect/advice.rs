//! Writes the configuration that takes processes to a stage or to a round of the label rollout.

use std::collections::{BTreeMap, BTreeSet};

use super::admission::Admission;
use super::check::{group, list_names};
use super::fleet::{Fleet, Node, RingView, User};
use super::gates::{by_seed_list, remedy_for_unqueried, unused_blocks};
use super::input::{Process, ProcessRing, Program};
use super::matching::gossiping;
use super::observation::Store;
use super::report::{Change, ConfigFile, LabelRound};
use super::stage::{Stage, Step};
use annulus_core::kv::StoreKind;
use annulus_core::migration::summarize_names;

/// The placeholder for a cluster label.
pub(super) const PLACEHOLDER_LABEL: &str = "ENVIRONMENT.APPLICATION";

const RESTART: &str = "Merge this into the configuration of every process that registers in or reads these \
    rings, and restart the processes one at a time. A command-line flag takes precedence over the file.";

const NEW_LABEL: &str = "No cluster_label is included, because some processes may gossip already, and a label would cut \
    them off. If none does, set one now: adding it later takes three more restarts. If some do, use their label and \
    join_members.";

const ONLY_OWN_PROCESSES: &str = "Apply this to all of your own processes, and to none of another cluster. If \
    two clusters have merged, forget each one's instances on the other's ring pages after the last round.";

const STALE_SEEDS: &str = "Until the label is verified, a restart joins any other cluster that a seed leads to and that \
    accepts it. The seeds were checked only for the queried processes, and not with --gossip or --namespace.";

const REJOIN: &str = "Also set memberlist.rejoin_interval, for example to 1m, so that an evicted member returns.";

const UNUSED_BLOCKS: &str = "This includes blocks that a process does not use now, so that a ring that is turned on \
    later does not need the old store. Apply it to all processes.";

const STAYS_JOINING: &str = "An instance that restarts with this change can stay JOINING or hang at its start, because \
    a process that still reads memberlist may mirror an outdated state back. After each restart, check that the \
    instance is ACTIVE in every ring, and restart it again if it is not.";

const LOKI_INHERITANCE: &str = "With join_members set, Loki's rings inherit nothing from the ingester's ring, and \
    every ring without an explicit store moves to memberlist at once. Unless you use common.ring, give each ring its \
    own store, store address, token, TLS, heartbeat and instance settings. Check that any address above suits every \
    host.";

/// YAML settings by the path of their block. Each setting is a relative path and a YAML value.
type Blocks<'a> = BTreeMap<&'a str, Vec<(&'static str, String)>>;

/// Returns the changes that take the processes of each ring to the stage that `target` returns for that ring.
pub(super) fn reach<'a>(
    fleet: &Fleet<'a>,
    admission: &Admission<'_>,
    target: impl Fn(&RingView<'a>) -> Option<Stage>,
) -> Vec<Change> {
    let mut restarts = BTreeMap::<Stage, Vec<(&RingView<'a>, &User<'a>)>>::new();
    let mut reloads = Vec::new();
    let mut barred = Vec::new();
    for ring in &fleet.rings {
        let Some(target) = target(ring) else { continue };
        for user in ring.users.iter().filter(|user| user.stage.is_ok_and(|stage| stage != target)) {
            if is_reloadable(user) && target.is_multi() {
                reloads.push((target, ring));
            } else if !admission.admits(user.node) {
                barred.push(user.node.name());
            } else {
                restarts.entry(target).or_default().push((ring, user));
            }
        }
    }
    // One runtime file governs all rings, so it must not flip, seal or roll back a ring that is not meant to move.
    let stage = reloads.iter().map(|(stage, _)| *stage).max();
    let would_move = |ring: &RingView<'a>| {
        let planned = target(ring);
        let reloading = ring.users.iter().filter(|user| is_reloadable(user));
        let mut intended = reloading.map(|user| planned.or_else(|| user.stage.ok()));
        intended.any(|intended| intended != stage && intended.max(stage) >= Some(Stage::Flipped))
    };
    if fleet.rings.iter().any(would_move) {
        reloads.clear();
    }
    let exclusion = (!barred.is_empty()).then(|| {
        format!("Do not apply this to {}, which must not gossip yet. See the gate islands.", list_names(barred))
    });
    let restarts = restarts.into_iter().map(|(stage, users)| {
        let mut change = static_change(fleet, stage, &users, admission.label());
        change.notes.extend(exclusion.clone());
        change
    });
    runtime_change(fleet, &reloads).into_iter().chain(restarts).collect()
}

/// Returns `true` if the runtime file can change the stage at which the process has its ring.
fn is_reloadable(user: &User<'_>) -> bool {
    user.follows_runtime_file() && user.stage.is_ok_and(Stage::is_multi)
}

fn runtime_change(fleet: &Fleet<'_>, rings: &[(Stage, &RingView<'_>)]) -> Option<Change> {
    let &(stage, ring) = rings.iter().max_by_key(|(stage, _)| *stage)?;
    let (primary, _) = stores(stage, ring);
    // Both settings are always given, so that a process that restarts returns to the same stage.
    let settings = vec![("primary", primary.to_owned()), ("mirror_enabled", stage.mirrors().to_string())];
    Some(Change {
        file: ConfigFile::Runtime,
        purpose: if stage == Stage::Wired {
            format!("Read and write only {}", fleet.old_store_name())
        } else {
            purpose(fleet, stage)
        },
        rings: keys(rings.iter().map(|(_, ring)| ring.key)),
        yaml: yaml(&Blocks::from([("multi_kv_config", settings)])),
        notes: vec!["Put this in the runtime file of every process. It takes effect without a restart.".to_owned()],
    })
}

fn static_change(fleet: &Fleet<'_>, stage: Stage, users: &[(&RingView<'_>, &User<'_>)], label: Option<&str>) -> Change {
    let mut blocks = Blocks::new();
    for (ring, user) in users {
        let (primary, secondary) = stores(stage, ring);
        let settings = if stage.is_multi() {
            vec![
                ("store", "multi".to_owned()),
                ("multi.primary", primary.to_owned()),
                ("multi.secondary", secondary.to_owned()),
                ("multi.mirror_enabled", stage.mirrors().to_string()),
            ]
        } else {
            vec![("store", primary.to_owned())]
        };
        blocks.insert(&user.ring.path, settings);
    }
    let mut notes = vec![RESTART.to_owned()];
    let joining: Vec<&Process> =
        users.iter().map(|(_, user)| user.node).filter(|node| !node.gossips()).map(|node| node.process).collect();
    let mut gossip = Vec::new();
    if joining.iter().any(|process| process.gossip.label.as_deref() == Some("")) {
        // A process that joins a cluster without a label must not have one, or it could not communicate.
        match label {
            Some(label) => gossip.push(("cluster_label", quoted(label))),
            None if !may_gossip(fleet) => {
                gossip.push(("cluster_label", quoted(PLACEHOLDER_LABEL)));
                notes.push(format!("Replace {PLACEHOLDER_LABEL} with a name that no other cluster uses."));
            }
            None => notes.extend(gossiping(fleet).is_empty().then(|| NEW_LABEL.to_owned())),
        }
    }
    if joining.iter().any(|process| !process.gossip.has_seeds()) {
        gossip.push(("join_members", "[\"dns+GOSSIP_HOST:7946\"]".to_owned()));
        notes.push("Replace GOSSIP_HOST with a name that resolves to the addresses of the processes.".to_owned());
        if joining.iter().any(|process| process.program == Program::Loki) {
            keep_loki_stores(fleet, &mut blocks);
            notes.push(LOKI_INHERITANCE.to_owned());
        }
    }
    if joining.iter().any(|process| process.gossip.never_rejoins) {
        notes.push(REJOIN.to_owned());
    }
    if stage < Stage::Flipped && users.iter().any(|(_, user)| user.stage.is_ok_and(|from| from >= Stage::Flipped)) {
        notes.push(STAYS_JOINING.to_owned());
    }
    if users.iter().any(|(_, user)| user.stage == Ok(Stage::Finished)) {
        notes.push(format!(
            "Restore the address and credentials of {} where they were removed.",
            fleet.old_store_name()
        ));
    }
    if !gossip.is_empty() {
        blocks.insert("memberlist", gossip);
    }
    let follows = |(_, user): &(&RingView<'_>, &User<'_>)| user.follows_runtime_file();
    match stage {
        Stage::Finished => {
            let unused = unused_blocks(fleet);
            notes.extend((!unused.is_empty()).then(|| UNUSED_BLOCKS.to_owned()));
            blocks.extend(unused.into_iter().map(|path| (path, vec![("store", StoreKind::Memberlist.to_string())])));
            if users.iter().any(follows) {
                notes.push("Keep multi_kv_config in the runtime file until the last process has restarted.".to_owned());
            }
        }
        Stage::Dual | Stage::Flipped | Stage::Sealed if !users.iter().any(follows) => {
            notes.push("These rings do not follow a runtime file.".to_owned());
        }
        _ => {}
    }
    notes.extend(lost_tokens(users.iter().map(|(_, user)| user.node)));
    Change {
        file: ConfigFile::Static,
        purpose: purpose(fleet, stage),
        rings: keys(users.iter().map(|(ring, _)| ring.key)),
        yaml: yaml(&blocks),
        notes,
    }
}

/// Returns `true` if a gossip cluster exists, or may exist among processes that were not queried.
fn may_gossip(fleet: &Fleet<'_>) -> bool {
    // `join_members` alone starts no gossip, but suggests that it is used by processes with other settings.
    let is_complete = fleet.endpoints.values().all(|endpoint| endpoint.error().is_none())
        && fleet.rings.iter().all(|ring| ring.unchecked().is_empty());
    fleet.members.is_some_and(|members| members.latest.is_ok())
        || fleet.nodes.iter().any(|node| {
            node.gossips()
                || node.endpoint.metrics().is_some_and(|metrics| metrics.gossip_members > 1)
                || node.process.other_rings.iter().any(ProcessRing::has_gossip)
                || (node.process.gossip.has_seeds() && !is_complete)
        })
}

/// Returns a note for each ring in which a restart of these processes moves keys.
fn lost_tokens<'a>(restarted: impl Iterator<Item = Node<'a>>) -> Vec<String> {
    let settings = restarted.flat_map(|node| {
        let rings = node.process.rings.iter().chain(&node.process.other_rings);
        rings.filter_map(move |ring| Some(((&ring.spec.name, ring.unset_tokens_file.as_ref()?), node.name())))
    });
    let notes = group(settings).into_iter().filter_map(|((ring, setting), names)| {
        let (_, list) = summarize_names(names.into_iter())?;
        Some(format!(
            "This restart will move keys in ring {ring}, because the tokens of {list} are not kept. Set {setting} to a \
             file on a persistent disk now, so that later restarts move none."
        ))
    });
    notes.collect()
}

/// Writes out the store settings that Loki's rings may have inherited. Without `common.ring`, they copy the ingester's
/// ring only while `join_members` is empty. Afterwards they default to memberlist, another prefix and `localhost`.
fn keep_loki_stores<'a>(fleet: &Fleet<'a>, blocks: &mut Blocks<'a>) {
    let mut by_path = BTreeMap::<&str, Vec<&ProcessRing>>::new();
    for ring in fleet.nodes.iter().flat_map(|node| node.process.rings.iter().chain(&node.process.other_rings)) {
        by_path.entry(&ring.path).or_default().push(ring);
    }
    for (path, rings) in by_path {
        let Some(&first) = rings.iter().find(|ring| ring.store.is_remote()) else { continue };
        if rings.iter().all(|ring| ring.store == first.store) {
            blocks.entry(path).or_insert_with(|| vec![("store", first.store.to_string())]);
        }
        let Some(settings) = blocks.get_mut(path).filter(|_| !path.starts_with("ingester.")) else { continue };
        if rings.iter().all(|ring| ring.prefix == first.prefix) {
            settings.push(("prefix", quoted(&first.prefix)));
        }
        // An address that differs between processes, or that contains a password, is left to the operator.
        let is_printable = rings.iter().all(|ring| ring.addresses == first.addresses)
            && first.addresses.iter().all(|address| !address.contains('@'));
        match (first.store, &first.addresses[..]) {
            (StoreKind::Consul, [host]) if is_printable => settings.push(("consul.host", quoted(host))),
            (StoreKind::Etcd, [_, ..]) if is_printable => {
                settings.push(("etcd.endpoints", serde_json::Value::from(first.addresses.clone()).to_string()));
            }
            _ => {}
        }
    }
}

/// Returns the change that takes every process to a round of the label rollout.
pub(super) fn label_round(fleet: &Fleet<'_>, round: LabelRound, label: Option<&str>) -> Change {
    let (purpose, is_sent, is_verified) = match round {
        LabelRound::None => ("Return to gossip without a label", false, true),
        LabelRound::Accept => ("Accept any cluster label", false, false),
        LabelRound::Send => ("Send the cluster label", true, false),
        LabelRound::Verify => ("Verify the cluster label", true, true),
    };
    let settings = vec![
        ("cluster_label", quoted(if is_sent { label.unwrap_or(PLACEHOLDER_LABEL) } else { "" })),
        ("cluster_label_verification_disabled", (!is_verified).to_string()),
    ];
    let mut notes = vec!["Restart every process with these settings, one at a time, before the next round.".to_owned()];
    if round != LabelRound::Verify {
        notes.push(STALE_SEEDS.to_owned());
    }
    if is_sent && label.is_none() {
        notes.push(format!("Replace {PLACEHOLDER_LABEL} with a name that no other cluster uses."));
    }
    if remedy_for_unqueried(fleet, &[]).is_some() || by_seed_list(fleet).len() > 1 {
        notes.push(ONLY_OWN_PROCESSES.to_owned());
    }
    notes.extend(lost_tokens(fleet.nodes.iter().copied()));
    let yaml = yaml(&Blocks::from([("memberlist", settings)]));
    Change { file: ConfigFile::Static, purpose: purpose.to_owned(), rings: Vec::new(), yaml, notes }
}

/// Returns the names of the primary and the secondary store at a stage.
fn stores(stage: Stage, ring: &RingView<'_>) -> (&'static str, &'static str) {
    let primary = if stage < Stage::Flipped { Store::Old } else { Store::Gossip };
    (ring.store_name(primary), ring.store_name(primary.other()))
}

fn purpose(fleet: &Fleet<'_>, stage: Stage) -> String {
    let old = fleet.old_store_name();
    let mut text = match stage {
        Stage::Solo => format!("use only {old}"),
        Stage::Wired => Step::Wire.describe(old),
        Stage::Dual => format!("read {old} and write to both stores"),
        Stage::Flipped => "read memberlist and write to both stores".to_owned(),
        Stage::Sealed => Step::Seal.describe(old),
        Stage::Finished => Step::Finish.describe(old),
    };
    text[..1].make_ascii_uppercase();
    text
}

fn keys<'a>(keys: impl Iterator<Item = &'a str>) -> Vec<String> {
    keys.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
}

/// Returns a YAML string with this content. A JSON string is also one in YAML.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Writes nested YAML. Paths with a common prefix are adjacent in the map, so each mapping is opened only once.
fn yaml(blocks: &Blocks<'_>) -> String {
    let mut text = String::new();
    let mut open = Vec::<&str>::new();
    for (block, settings) in blocks {
        for (setting, value) in settings {
            let mut path: Vec<_> = block.split('.').chain(setting.split('.')).collect();
            let key = path.pop().unwrap_or_default();
            let shared = path.iter().zip(&open).take_while(|(new, old)| new == old).count();
            for (depth, name) in path.iter().enumerate().skip(shared) {
                text += &format!("{}{name}:\n", "  ".repeat(depth));
            }
            text += &format!("{}{key}: {value}\n", "  ".repeat(path.len()));
            open = path;
        }
    }
    text
}
