# Replaces the agent with your Rust server, which embeds the node. The server reads the same files and environment
# variables as the agent, and serves the API on the same port. Build it with the Cargo feature `durable`, or remove
# `memberlist.durable` from store.yaml:
#
#   let files = Config::loader().file("/etc/annulus/annulus.yaml").file("/etc/annulus/store.yaml");
#   let node = Node::builder(files.environment().load()?.config).serve().await?;
#
#   resources: [../base]
#   components: [../embedded]
#   images: [{ name: your-server, newName: registry.example.org/shop, newTag: "1.4" }]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [network-policy.yaml]
patches:
  - path: server.yaml
    target: { kind: StatefulSet }
