apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: annulus
spec:
  template:
    spec:
      containers:
        - name: annulus
          image: your-server
          # Removes the agent's arguments, so that your image's default command runs. Or set your own.
          args: null
          ports:
            - { name: server, containerPort: 9095, protocol: TCP }
            # The message ports, for `ShardingBuilder::listen` and `InstanceActorsBuilder::port`.
            - { name: tcp-shards, containerPort: 7947, protocol: TCP }
            - { name: tcp-instances, containerPort: 7948, protocol: TCP }
