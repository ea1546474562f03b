//! Converted Cortex, Mimir, Loki and Tempo configurations have the rings and values that those programs would use.

use std::time::Duration;

use annulus::config::{Compression, Config, Placement, RingConfig, StoreKind, TransportKind};
use annulus_dskit::convert::{Converted, Converter, Program};

const SEEDS: &str = "memberlist: {join_members: [seed]}\n";

fn convert(program: Program, text: &str) -> Converted {
    Converter::new(program).text(text).convert().unwrap()
}

#[track_caller]
fn load(converted: &Converted) -> Config {
    assert_eq!(converted.problems, [], "{}", converted.yaml);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("annulus.yaml");
    std::fs::write(&file, &converted.yaml).unwrap();
    let variables = [
        ("HOSTNAME", "pod-0"),
        ("STORE", "memberlist"),
        ("SEED", "seed"),
        ("PORT", "7000"),
        ("V4", "10.0.0.7"),
        ("V6", "2001:db8::7"),
    ];
    let loaded = Config::loader().file(file).expand_env_from(variables).load();
    loaded.unwrap_or_else(|error| panic!("{error}\n{}", converted.yaml)).config
}

fn ring(converted: &Converted, name: &str) -> RingConfig {
    load(converted).rings.into_iter().find(|ring| ring.name == name).unwrap()
}

fn problem_keys(converted: &Converted) -> Vec<&str> {
    converted.problems.iter().map(|problem| problem.key.as_str()).collect()
}

#[test]
fn rings_follow_from_the_target_and_switches() {
    let [mimir, loki, tempo] = Program::ALL.map(Converter::new);
    let cortex = Converter::cortex();
    for (converter, text, joined, read) in [
        (&mimir, "compactor: {data_dir: /d}", "ring distributor store-gateway compactor", ""),
        (&mimir, "target: querier\ningester: {ring: {num_tokens: 8}}", "", "ring store-gateway"),
        (&mimir, "target: write\ningest_storage: {enabled: yes}", "ring ingester-partitions distributor", ""),
        (&mimir, "-target=distributor -ingest-storage.enabled", "distributor", "ring ingester-partitions"),
        (&mimir, "target: query-frontend", "", "ring"),
        (&loki, "target: all", "ring distributor compactor scheduler", ""),
        (&loki, "target: read\nindex_gateway: {mode: ring}", "", "ring scheduler index-gateway"),
        (&loki, "target: backend\nfrontend: {scheduler_address: 's:1'}", "compactor", "ring"),
        (
            &loki,
            "-target=ruler -querier.query-partition-ingesters -ring.store=memberlist",
            "",
            "ring ingester-partitions-key",
        ),
        (&loki, "-target=ingester -querier.query-partition-ingesters", "ring", ""),
        (&tempo, "target: distributor", "", "ring"),
        (&tempo, "target: ingester\ningester: {override_ring_key: east}", "east", ""),
        (&tempo, "target: live-store", "live-store livestore-partitions", ""),
        (&cortex, "target: all", "ring", ""),
        (&cortex, "-target=querier -store-gateway.sharding-enabled", "", "ring store-gateway"),
    ] {
        let converted = converter.clone().text(text).convert().unwrap();
        let keys = |keys: &[String]| keys.join(" ").replace("collectors/", "");
        assert_eq!([keys(&converted.joined_rings), keys(&converted.read_rings)], [joined, read], "{text}");
        let config = load(&converted);
        let joins =
            config.rings.iter().map(|ring| ring.join).chain(config.partition_rings.iter().map(|ring| ring.join));
        assert_eq!(joins.filter(|join| *join).count(), converted.joined_rings.len(), "{text}");
    }
}

#[test]
fn an_observer_reads_the_rings_of_the_process_without_its_identity() {
    let text = "target: write\ningest_storage: {enabled: true}\nmemberlist: {node_name: a-1, advertise_addr: 10.0.0.1}\n\
                ingester: {ring: {instance_id: a-1, instance_interface_names: [eth0], tokens_file_path: /tokens}}";
    let converted = Converter::new(Program::Mimir).text(text).observer().convert().unwrap();
    assert_eq!((converted.joined_rings.len(), converted.read_rings.len()), (0, 3));
    let Config { node, memberlist, rings, .. } = load(&converted);
    assert!(node.observer);
    assert_eq!([node.id, memberlist.node_name, memberlist.advertise_addr], ["observer-pod-0", "", ""]);
    assert!(rings.iter().all(|ring| ring.tokens_file_path.is_empty()));
}

#[test]
fn the_common_interface_of_loki_also_applies_to_gossip() {
    for (common, memberlist, is_bound, has_note) in [
        ("instance_interface_names: [nonesuch]", "", true, false),
        ("instance_interface_names: [nonesuch, eth1]", "", false, true),
        ("instance_interface_names: [nonesuch]", "bind_addr: [0.0.0.0]", false, true),
        ("instance_interface_names: [nonesuch]", "advertise_addr: 10.0.0.1", false, false),
        ("instance_interface_names: [nonesuch], instance_addr: 10.0.0.1", "", false, false),
    ] {
        let common = format!("{common}, ring: {{kvstore: {{store: memberlist}}}}");
        let text =
            format!("target: ingester\ncommon: {{{common}}}\nmemberlist: {{join_members: [seed], {memberlist}}}");
        let Converted { yaml, notes, problems, .. } = convert(Program::Loki, &text);
        assert_eq!(problems, [], "{yaml}");
        assert_eq!(yaml.contains("bind_addr: [nonesuch]"), is_bound, "{yaml}");
        assert_eq!(notes.iter().any(|note| note.contains("memberlist.advertise_addr")), has_note, "{yaml}");
    }
}

#[test]
fn only_cortex_rings_use_the_cortex_placement() {
    let cortex = Converter::cortex().text("-target=all -store-gateway.sharding-enabled").convert().unwrap();
    let placements: Vec<_> = load(&cortex).rings.iter().map(|ring| ring.placement).collect();
    assert_eq!(placements, [Placement::Cortex; 2]);
    assert_eq!(ring(&convert(Program::Mimir, SEEDS), "ingester").placement, Placement::Dskit);
}

#[test]
fn unknown_targets_join_no_ring() {
    for text in ["target: ingestor", "target: ${TARGET}"] {
        let converted = convert(Program::Mimir, text);
        assert_eq!((problem_keys(&converted), converted.joined_rings.len()), (vec!["target"], 0));
    }
}

#[test]
fn the_programs_defaults_apply() {
    let tempo = convert(Program::Tempo, SEEDS);
    let ingester = ring(&tempo, "ingester");
    assert_eq!((ingester.replication_factor, ingester.heartbeat_timeout), (1, Duration::from_secs(300)));
    assert_eq!(load(&tempo).memberlist.gossip_nodes, Some(2));
    assert_eq!(load(&convert(Program::Tempo, "target: all")).kv.store, StoreKind::InMemory);
    assert_eq!(load(&Converter::cortex().convert().unwrap()).kv.store, StoreKind::Consul);

    let config = load(&convert(Program::Mimir, "target: ingester\ningester: {ring: {kvstore: {store: ${STORE}}}}"));
    assert_eq!((config.memberlist.transport, config.memberlist.compression), (TransportKind::Tcp, Compression::Lzw));
    assert_eq!(
        load(&convert(Program::Mimir, "target: ingester\ningester: {ring: {kvstore: {store: Memberlist}}}")),
        config.with(|it| {
            it.kv.consul.use_environment = false;
            it.kv.multi.keep_tombstones = true;
        })
    );
    assert!(has_note(&convert(Program::Loki, "\n"), "The input is empty"));
}

#[test]
fn loki_rings_inherit_as_in_loki() {
    let loki = |text: &str| convert(Program::Loki, text);
    let common = loki("common: {replication_factor: 2, ring: {replication_factor: 1, num_tokens: 16}}");
    let ingester = ring(&common, "ingester");
    assert_eq!((ingester.replication_factor, ingester.num_tokens, ingester.heartbeat_period.as_secs()), (2, 128, 15));
    assert_eq!(ring(&loki(SEEDS), "ingester").heartbeat_period.as_secs(), 5);
    assert_eq!(load(&loki(SEEDS)).kv.store, StoreKind::Memberlist);
    assert_eq!(load(&loki(&format!("{SEEDS}common: {{ring: {{heartbeat_timeout: 2m}}}}"))).kv.store, StoreKind::Consul);
    let from_ingester = loki("ingester: {lifecycler: {ring: {heartbeat_timeout: 3m, kvstore: {prefix: logs/}}}}");
    assert_eq!(ring(&from_ingester, "compactor").heartbeat_timeout.as_secs(), 180);
    assert!(from_ingester.joined_rings.contains(&"logs/compactor".to_owned()));
    assert_eq!(ring(&loki("ingester: {autoforget_unhealthy: on}"), "ingester").auto_forget_unhealthy_periods, 1);
}

#[test]
fn strings_keep_their_text() {
    for text in ["007", "2.10", "1e3", "0o17", "0x1F", "no", "True"] {
        let input = format!("ingester: {{ring: {{instance_id: {text}, num_tokens: 010}}}}");
        let config = load(&convert(Program::Mimir, &input));
        assert_eq!((&*config.node.id, config.rings[0].num_tokens), (text, 8));
    }
    for prefix in ["a #b/", "a: b/", "*a/", "[a/"] {
        let flags = [format!("-ingester.ring.prefix={prefix}")];
        let config = load(&Converter::new(Program::Mimir).flags(flags).convert().unwrap());
        assert_eq!(config.rings[0].key, format!("{prefix}ring"));
    }
}

#[test]
fn booleans_follow_go() {
    let gateway = |keys: &str| convert(Program::Mimir, &format!("store_gateway: {{sharding_ring: {{{keys}}}}}"));
    for (keys, periods) in [
        ("auto_forget_enabled: no, auto_forget_unhealthy_periods: 3", 0),
        ("auto_forget_enabled: on, auto_forget_unhealthy_periods: 3", 3),
        ("auto_forget_enabled: true", 10),
    ] {
        assert_eq!(ring(&gateway(keys), "store-gateway").auto_forget_unhealthy_periods, periods, "{keys}");
    }
    assert_eq!(
        problem_keys(&gateway("auto_forget_enabled: nope")),
        ["store_gateway.sharding_ring.auto_forget_enabled"]
    );
    let separate_value = convert(Program::Mimir, "-memberlist.compression-enabled false");
    assert_eq!(problem_keys(&separate_value), ["-memberlist.compression-enabled"]);
}

#[test]
fn arguments_and_config_maps_are_unwrapped() {
    for text in [
        "-memberlist.cluster-label=\"a b\" \\\r\n  -target=ingester # comment\r\n",
        "-target ingester -memberlist.cluster-label 'a b'",
        "\"-target=ingester\",\n\"-memberlist.cluster-label=a b\",\n",
        "#!/bin/sh\nset -e\nexec mimir -target=ingester \\\n  -memberlist.cluster-label=a\\ b\n",
        "- -target=ingester\n- -memberlist.cluster-label=a b  # comment\n",
        "args: [-target=ingester, '-memberlist.cluster-label=a b']",
        "  - args:\n    - -target=ingester\n    - -memberlist.cluster-label=a b\n    image: mimir\n    name: a\n",
        "image: mimir\ncommand: [mimir, -target=ingester]\nargs: ['-memberlist.cluster-label=a b']",
        "command: -target=ingester -memberlist.cluster-label='a b'",
        "- command: [sh, -ec]\n  args: ['exec mimir -target=ingester -memberlist.cluster-label=\"a b\"']",
        "containers:\n- args: [--port=1]\n- args: [-target=ingester, '-memberlist.cluster-label=a b']",
        "apiVersion: apps/v1\nkind: StatefulSet\nspec: {template: {spec: {containers: [{args: [-target=ingester, \
         '-memberlist.cluster-label=a b']}]}}}",
        "- apiVersion: v1\n  kind: ConfigMap\n  data: {a: '{target: ingester, memberlist: {cluster_label: a b}}'}",
        "apiVersion: v1\nkind: ConfigMap\ndata:\n  runtime.yaml: 'overrides: {}'\n  mimir.yaml: |\n    target: ingester\n    \
         memberlist: {cluster_label: a b}\n",
    ] {
        let config = load(&convert(Program::Mimir, text));
        assert_eq!((&*config.memberlist.cluster_label, config.rings.len()), ("a b", 1), "{text}");
    }
}

#[test]
fn other_files_are_refused_with_the_reason() {
    for (text, reason) in [
        ("mimir: {structuredConfig: {memberlist: {cluster_label: a}}}", "Helm values"),
        ("ingester: {replicas: 3}", "Helm values"),
        ("apiVersion: apps/v1\nkind: StatefulSet", "not a ConfigMap"),
        (
            "apiVersion: v1\nkind: ConfigMap\ndata: {a: 'target: all', b: 'target: all'}",
            "several configurations (a, b)",
        ),
        ("apiVersion: v1\nkind: Pod\nspec: {containers: [{args: [-m, '64']}]}", "nor a container"),
        ("- {name: a, args: [-target=ruler]}\n- {name: b, args: [-target=querier]}", "several containers (a, b)"),
        ("- name: a\n  image: mimir", "does not consist of command-line arguments"),
        ("services: {mimir: {}}", "found no section"),
        ("-memberlist.cluster-label='a", "not closed"),
    ] {
        let error = Converter::new(Program::Mimir).text(text).convert().unwrap_err().to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn ring_settings_that_are_not_converted_are_named() {
    let text = "ingester: {ring: {nmu_tokens: 1}}\nnew: {ring: {kvstore: {store: etcd}}}\n\
                compactor: {sharding_ring: {kvstore: {store: consul}}}";
    let converted = Converter::new(Program::Mimir).text(text).flags(["-ingester.ring.typo=1"]).convert().unwrap();
    for name in ["ingester.ring.nmu_tokens", "new.ring", "-ingester.ring.typo", "compactor.sharding_ring"] {
        assert!(converted.notes.iter().any(|note| note.contains(name)), "{name}: {:?}", converted.notes);
    }
}

#[test]
fn a_converted_node_may_gossip_like_its_fleet_and_the_notes_name_each_weakness() {
    let tls = "tls_enabled: true, tls_cert_path: /absent/c, tls_key_path: /absent/k, tls_ca_path: /absent/a";
    for (memberlist, label, has_tls) in [("", "", false), ("cluster_label: prod", "prod", false), (tls, "", true)] {
        let converted = convert(Program::Mimir, &format!("target: ingester\nmemberlist: {{{memberlist}}}"));
        let config = load(&converted);
        assert_eq!(annulus::Node::check(&config).problems, [], "{}", converted.yaml);
        assert_eq!((&*config.memberlist.cluster_label, config.memberlist.gossip_verify_incoming), (label, has_tls));
        assert_eq!(has_note(&converted, "cluster_label is empty"), label.is_empty());
        assert_eq!(has_note(&converted, "gossip_verify_incoming is false"), !has_tls);
    }
    let consul = convert(Program::Mimir, "target: ingester\ningester: {ring: {kvstore: {store: consul}}}");
    assert!(!consul.yaml.contains("gossip_verify_incoming"), "{}", consul.yaml);
}

#[test]
fn variables_neither_hide_nor_cause_problems() {
    let variables = "memberlist: {join_members: [${SEED}], bind_port: ${PORT}}\n";
    let mistake = convert(Program::Mimir, &format!("{variables}ingester: {{ring: {{heartbeat_timeout: 1s}}}}"));
    assert_eq!(problem_keys(&mistake), ["rings[0].heartbeat_timeout"]);
    let spread = "ingester: {ring: {token_generation_strategy: spread-minimizing}}";
    let config = load(&convert(Program::Mimir, &format!("{variables}{spread}")));
    assert_eq!((config.memberlist.bind_port, config.memberlist.join_members), (7000, vec!["seed".to_owned()]));
}

#[test]
fn a_cortex_response_converts_without_the_identity_of_its_process() {
    let body = include_str!("../data/cortex/config.yaml");
    let converted = Converter::cortex().response("http://cortex/config", body).convert().unwrap();
    assert_eq!(converted.joined_rings, ["collectors/ring"]);
    assert_eq!(converted.notes.len(), 2, "{:?}", converted.notes);
    let config = load(&converted);
    assert_eq!((&*config.node.id, &*config.node.address, &*config.memberlist.node_name), ("pod-0", ":9095", ""));
    assert_eq!((config.kv.store, &*config.kv.consul.host), (StoreKind::Multi, "127.23.4.100:8500"));

    let hidden = body.replace("acl_token: \"\"", "acl_token: '********'");
    assert_eq!(problem_keys(&Converter::cortex().text(hidden).convert().unwrap()), ["kv.consul.acl_token"]);
    assert_eq!(convert(Program::Mimir, body).joined_rings, ["collectors/ring"]);
}

fn has_note(converted: &Converted, part: &str) -> bool {
    converted.notes.iter().any(|note| note.contains(part))
}

#[test]
fn a_variable_may_hold_any_kind_of_host() {
    for (host, address) in [
        ("${V6}", "[2001:db8::7]:7000"),
        ("[${V6}]", "[2001:db8::7]:7000"),
        ("${UNSET:-fd00::1}", "[fd00::1]:7000"),
        ("${V4}", "10.0.0.7:7000"),
        ("${HOSTNAME}", "pod-0:7000"),
        ("${HOSTNAME}.svc", "pod-0.svc:7000"),
        ("${UNSET:-}", ":7000"),
    ] {
        let text = format!("ingester: {{ring: {{instance_addr: '{host}', instance_port: ${{PORT}}}}}}");
        assert_eq!(load(&convert(Program::Mimir, &text)).node.address, address);
    }
}

#[test]
fn the_config_map_is_found_among_other_objects() {
    let map = |name: &str, file: &str| {
        format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{a.yaml: '{file}'}}}}")
    };
    let objects = [
        "{apiVersion: apps/v1, kind: StatefulSet}".to_owned(),
        map("loki", "memberlist: {cluster_label: east}"),
        map("runtime", "overrides: {}"),
    ];
    let stream = objects.join("\n---\n# Source: chart\n---\n");
    for text in [&stream, &format!("apiVersion: v1\nkind: List\nitems: [{}]", objects.join(", "))] {
        let converted = convert(Program::Loki, text);
        assert_eq!(load(&converted).memberlist.cluster_label, "east");
        assert!(has_note(&converted, "loki/a.yaml"), "{:?}", converted.notes);
    }
    let two = Converter::new(Program::Loki).text(format!("{stream}\n---\n{}", map("west", "target: all")));
    let error = two.convert().unwrap_err().to_string();
    assert!(error.contains("(loki/a.yaml, west/a.yaml)"), "{error}");
}

#[test]
fn hidden_characters_are_escaped_and_keep_their_value() {
    for character in ['\u{7f}', '\u{85}', '\u{202e}', '\u{2028}', '\u{e0041}'] {
        let escaped = format!("\"a\\U{:08x}b\"", u32::from(character));
        let text = "ingester: {ring: {kvstore: {etcd: {password: @}}, @: 1}}".replace('@', &escaped);
        let converted = convert(Program::Mimir, &text);
        assert!(!converted.yaml.contains(character), "{:?}", converted.yaml);
        assert_eq!(load(&converted).kv.etcd.password.expose(), format!("a{character}b"));
    }
    let pasted = convert(Program::Mimir, "memberlist:\n\u{a0}\u{a0}cluster_label: a");
    assert!(has_note(&pasted, "line 2 contains a non-breaking space"), "{:?}", pasted.notes);
}

#[test]
fn assumptions_about_tempo_are_stated() {
    let replicas = |target: &str, count: &str| {
        format!("target: {target}\ningester: {{lifecycler: {{ring: {{replication_factor: {count}}}}}}}")
    };
    for (text, note, is_stated) in [
        ("target: querier", "Tempo 2 is assumed", true),
        ("target: querier\nlive_store: {ring: {heartbeat_period: 5s}}", "Tempo 3 is assumed", true),
        ("target: live-store", "is assumed", false),
        (replicas("distributor", "2").as_str(), "one success", true),
        (replicas("distributor", "${REPLICAS}").as_str(), "one success", true),
        (replicas("distributor", "3").as_str(), "one success", false),
        (replicas("all", "2").as_str(), "one success", false),
    ] {
        assert_eq!(has_note(&convert(Program::Tempo, text), note), is_stated, "{text}");
    }
}

#[test]
fn references_of_kubernetes_become_variables() {
    let pasted = convert(Program::Mimir, "```yaml\n- args:\n  - -memberlist.join=$(SEED):$(PORT)\n```\n");
    assert_eq!(load(&pasted).memberlist.join_members, ["seed:7000"]);
    let escaped = convert(Program::Mimir, "- args: ['-memberlist.cluster-label=$$(SEED)$(a b)']");
    assert!(escaped.yaml.contains("cluster_label: $(SEED)$(a b)"), "{}", escaped.yaml);
}

#[test]
fn a_template_is_read_with_the_defaults_of_its_parameters() {
    let template = |object: &str| {
        format!(
            "apiVersion: template.openshift.io/v1\nkind: Template\nobjects:\n- {object}\n\
             parameters: [{{name: LABEL, value: east}}, {{name: GOSSIP, value: '7001'}}, {{name: SEED}}]"
        )
    };
    for object in [
        "apiVersion: v1\n  kind: ConfigMap\n  data:\n    tempo.yaml: |\n      memberlist:\n        \
         cluster_label: ${LABEL}\n        bind_port: ${{GOSSIP}}\n        join_members: [${SEED}]",
        "{apiVersion: v1, kind: Pod, spec: {containers: [{args: ['-memberlist.cluster-label=${LABEL}', \
         '-memberlist.bind-port=${GOSSIP}', '-memberlist.join=${SEED}']}]}}",
    ] {
        let converted = convert(Program::Tempo, &template(object));
        assert!(has_note(&converted, "oc process"), "{:?}", converted.notes);
        let memberlist = load(&converted).memberlist;
        assert_eq!((&*memberlist.cluster_label, memberlist.bind_port), ("east", 7001));
        assert_eq!(memberlist.join_members, ["seed"]);
    }
}

#[test]
fn a_node_with_two_stores_leaves_no_tombstones() {
    let [_, loki, tempo] = Program::ALL.map(Converter::new);
    for converter in [loki, tempo, Converter::cortex()] {
        for store in ["multi", "${UNSET:-multi}"] {
            let stores = "multi: {primary: memberlist, secondary: etcd}, etcd: {endpoints: ['etcd:2379']}";
            let text = format!(
                "target: ingester\ningester: {{lifecycler: {{ring: {{kvstore: {{store: '{store}', {stores}}}}}}}}}"
            );
            let converted = converter.clone().text(text).convert().unwrap();
            assert!(!load(&converted).kv.multi.keep_tombstones, "{}", converted.yaml);
            assert!(has_note(&converted, "no runtime file"), "{:?}", converted.notes);
        }
    }
}

#[test]
fn the_older_name_of_the_runtime_file_applies_unless_the_current_one_is_set() {
    let loki = Converter::new(Program::Loki);
    let cortex = Converter::cortex();
    let old = "limits_config: {per_tenant_override_config: /old, per_tenant_override_period: 3s}\n";
    let period = "runtime_config: {file: '', period: 7s}\n";
    for (converter, text, file, seconds) in [
        (&loki, old.to_owned(), "/old", 3),
        (&loki, format!("{old}{period}"), "/old", 3),
        (&loki, format!("{period}limits_config: {{per_tenant_override_config: /old}}"), "/old", 10),
        (&loki, format!("{old}runtime_config: {{file: /new}}"), "/new", 10),
        (&cortex, old.replace("limits_config", "limits"), "/old", 3),
        (&cortex, "-limits.per-user-override-config /flag -limits.per-user-override-period=4s".to_owned(), "/flag", 4),
    ] {
        let runtime = load(&converter.clone().text(&text).convert().unwrap()).runtime_config;
        assert_eq!(runtime.file, [file], "{text}");
        assert_eq!(runtime.period.as_secs(), seconds, "{text}");
    }
}
