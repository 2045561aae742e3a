# Three nodes with persistent volumes. Create the secret first:
#   openssl rand -base64 24 > password
#   openssl rand -base64 32 > cluster.key
#   kubectl create secret generic trellis --from-file=password --from-file=cluster.key
# Clients connect to trellis:5000. Redis Cluster clients use pod addresses, so they must run inside Kubernetes.
apiVersion: v1
kind: Service
metadata:
  name: trellis
  labels: {app: trellis}
spec:
  selector: {app: trellis}
  ports:
    - {name: clients, port: 5000}
---
# Nodes discover each other through this name, which must resolve before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: trellis-nodes
  labels: {app: trellis}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: trellis}
  ports:
    - {name: clients, port: 5000}
    - {name: gossip, port: 5000, protocol: UDP}
    - {name: admin, port: 15000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: trellis
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: trellis}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: trellis
spec:
  serviceName: trellis-nodes
  replicas: 3
  # With ordered startup, a first pod that cannot resolve the name above yet would wait for ever to join a cluster.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: trellis}
  template:
    metadata:
      labels: {app: trellis}
    spec:
      # Otherwise the `trellis` service sets TRELLIS_PORT to a value that is not a port number.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # 70 s for preStop and 15 s for the node, which exits within 10 s.
      terminationGracePeriodSeconds: 85
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: trellis}
      containers:
        - name: trellis
          # Build it with deploy/Dockerfile, push it to your registry, and put the registry before this name.
          image: trellis:0.3.0
          env:
            - name: TRELLIS_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: TRELLIS_ADVERTISE
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: TRELLIS_SEEDS, value: "trellis-nodes:5000"}
            - {name: TRELLIS_MAX_MEMORY, value: 1gb}
            - {name: TRELLIS_PASSWORD_FILE, value: /etc/trellis/password}
            - {name: TRELLIS_CLUSTER_KEY_FILE, value: /etc/trellis/cluster.key}
            # Allows plain text between pods. To use TLS instead, give each pod a certificate for its own name
            # (TRELLIS_TLS_CERT, _KEY and _CA), and add `scheme: HTTPS` to the probes and `--tls-ca` to preStop.
            - {name: TRELLIS_INSECURE, value: "true"}
          ports:
            - {name: clients, containerPort: 5000}
            - {name: gossip, containerPort: 5000, protocol: UDP}
            - {name: admin, containerPort: 15000}
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          # Allow up to ten minutes for the node to load its data.
          startupProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          # A separate grace period keeps a hung node from getting the full minute of preStop.
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            timeoutSeconds: 3
            terminationGracePeriodSeconds: 15
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
            periodSeconds: 2
            timeoutSeconds: 3
          lifecycle:
            preStop:
              exec:
                # Keep serving for 10 s, while the pod is removed from the service's endpoints. Then wait up to a minute
                # until the node is safe to stop. The previous pod being ready is not enough.
                command:
                  - timeout
                  - "70"
                  - sh
                  - -c
                  - |
                    sleep 10
                    until trellis-cli localhost:5000 --password-file /etc/trellis/password status --json |
                        grep -q '"safe_to_stop": *true'; do sleep 1; done
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trellis}
            - {name: secrets, mountPath: /etc/trellis, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: trellis, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}
