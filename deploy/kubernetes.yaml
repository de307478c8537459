# Three nodes, for Kubernetes 1.28 or newer. Set the image, the size of the volumes, and a cluster id of your own
# (ottla storage random-uuid). Clients use ottla:9092. Nobody has to log in.
# The Helm chart adds racks, outside clients, security and the schema registry: see docs/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: ottla-nodes
spec:
  clusterIP: None
  # The controllers must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: { app: ottla }
  ports:
    - { name: kafka, port: 9092 }
    - { name: controller, port: 9093 }
    - { name: http, port: 8092 }
---
apiVersion: v1
kind: Service
metadata:
  name: ottla
spec:
  selector: { app: ottla }
  ports:
    - { name: kafka, port: 9092 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ottla
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: ottla }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ottla
spec:
  serviceName: ottla-nodes
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: ottla }
  template:
    metadata:
      labels: { app: ottla }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "8092" }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # The wait of preStop, and then --shutdown-grace.
      terminationGracePeriodSeconds: 345
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: ottla }
      containers:
        - name: ottla
          image: ottla
          imagePullPolicy: IfNotPresent
          # Pods after the third are only brokers.
          command:
            - sh
            - -c
            - |
              [ "$OTTLA_NODE_ID" -lt 3 ] || export OTTLA_PROCESS_ROLES=broker OTTLA_LISTENERS=PLAINTEXT://0.0.0.0:9092
              exec ottla serve "$@"
            - ottla
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: OTTLA_NODE_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - { name: DOMAIN, value: "ottla-nodes.$(NAMESPACE).svc" }
            - { name: OTTLA_CLUSTER_ID, value: b3R0bGEta3ViZXJuZXRlcw }
            - { name: OTTLA_PROCESS_ROLES, value: "broker,controller" }
            - { name: OTTLA_LISTENERS, value: "PLAINTEXT://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093" }
            - { name: OTTLA_ADVERTISED_LISTENERS, value: "PLAINTEXT://$(POD_NAME).$(DOMAIN):9092" }
            - { name: OTTLA_CONTROLLER_LISTENER_NAMES, value: CONTROLLER }
            - name: OTTLA_CONTROLLER_QUORUM_VOTERS
              value: 0@ottla-0.$(DOMAIN):9093,1@ottla-1.$(DOMAIN):9093,2@ottla-2.$(DOMAIN):9093
            # Below the mount point, which may have a lost+found.
            - { name: OTTLA_LOG_DIRS, value: /var/lib/ottla/data }
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: controller, containerPort: 9093 }
            - { name: http, containerPort: 8092 }
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
          # The update and the disruption budget wait for this.
          readinessProbe:
            httpGet: { path: /readyz/caught-up, port: http }
            periodSeconds: 5
          # For a replica of another pod that fell behind after that pod got ready.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    ottla cluster can-stop $OTTLA_NODE_ID --wait=5min --ignore-unreplicated &
                    # If DNS works but lacks the Service, the whole cluster is being removed, and no wait helps.
                    misses=0
                    while kill -0 $! 2>/dev/null; do
                      if ! getent hosts $DOMAIN && getent hosts kubernetes.default.svc; then
                        misses=$((misses + 1))
                      else
                        misses=0
                      fi >/dev/null
                      if [ $misses = 3 ]; then kill $!; exit 0; fi
                      sleep 1
                    done
                    wait $!
          resources:
            requests: { cpu: "1", memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/ottla }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Gi }
