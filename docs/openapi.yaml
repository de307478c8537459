openapi: 3.1.0
info:
  title: The API of Ottla's console
  version: "1"
  description: >-
    Served by each node's HTTP listener. A request acts as its user, who needs the same ACLs as on a Kafka port.
    Bodies are application/json. An unknown parameter is named in the header Ottla-Warning, or gets status 400 if it looks like a mistake.
    Responses may gain fields. docs/console.md has the limits.
servers: [{ url: /api }]
security: [{}, { cookie: [] }]
paths:
  /session:
    get:
      summary: How to log in, and for a user who has, the node
      responses: { "200": { $ref: "#/components/responses/Session" }, default: &problem { $ref: "#/components/responses/Problem" } }
    post:
      summary: Log in with a password or an OAuth token; the response sets the cookie
      requestBody:
        required: true
        content:
          application/json:
            schema:
              oneOf:
                - { type: object, required: [user, password], properties: { user: &string { type: string }, password: *string } }
                - { type: object, required: [token], properties: { token: *string } }
      responses: &done { "200": { $ref: "#/components/responses/Done" }, default: *problem }
    delete: { summary: Log out, responses: *done }
  /rights:
    get:
      summary: What the user may change
      parameters: [{ name: name, in: query, description: A topic or a group., schema: *string }]
      responses: { "200": { $ref: "#/components/responses/Rights" }, default: *problem }
  /overview:
    get: { summary: The health of the cluster, responses: { "200": { $ref: "#/components/responses/Overview" }, default: *problem } }
  /overview/lag:
    get: { summary: The groups with the most lag, responses: { "200": { $ref: "#/components/responses/Lag" }, default: *problem } }
  /traffic:
    get: { summary: The rates of all brokers in the last 15 minutes, responses: { "200": { $ref: "#/components/responses/Traffic" }, default: *problem } }
  /brokers:
    get: { summary: The brokers with their disks and the quorum, responses: { "200": { $ref: "#/components/responses/Brokers" }, default: *problem } }
  /reassignments:
    get:
      summary: The reassignments under way
      parameters:
        - &page { name: page, in: query, description: From 1. A page has 50 items., schema: { type: integer, minimum: 0 } }
        - &filter { name: filter, in: query, description: Only names that contain this., schema: *string }
        - &sort { name: sort, in: query, description: "A field of the items; after - the largest come first. null comes last.", schema: *string }
      responses: { "200": { $ref: "#/components/responses/Reassignments" }, default: *problem }
  /topics:
    get: { summary: List topics, parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Topics" }, default: *problem } }
    post:
      summary: Create a topic. Options take units such as 7d and 1GiB
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [name]
              properties:
                name: *string
                partitions: &maybeInteger { type: [integer, "null"] }
                replication_factor: *maybeInteger
                options: { type: object, additionalProperties: *string }
      responses: *done
  /topic:
    get:
      summary: The partitions of a topic
      parameters: [&name { name: name, in: query, required: true, schema: *string }, *page, *filter, *sort]
      responses: { "200": { $ref: "#/components/responses/Partitions" }, default: *problem }
    patch:
      summary: Add partitions, or change options; null removes one
      parameters: [*name]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              oneOf:
                - { type: object, required: [partitions], properties: { partitions: &integer { type: integer } } }
                - &optionChanges
                  type: object
                  required: [options]
                  properties: { options: { type: object, additionalProperties: &maybeString { type: [string, "null"] } } }
      responses: *done
    delete: { summary: Delete a topic, parameters: [*name], responses: *done }
  /topic/options:
    get: { summary: The options of a topic, parameters: [*name], responses: { "200": { $ref: "#/components/responses/Options" }, default: *problem } }
  /topic/summary:
    get: { summary: The sums of a topic, parameters: [*name], responses: { "200": { $ref: "#/components/responses/Topic" }, default: *problem } }
  /topic/groups:
    get: { summary: "The groups of a topic, with their lag in it", parameters: [*name, *page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Groups" }, default: *problem } }
  /topic/trim:
    get:
      summary: Which records are before a position
      parameters:
        - *name
        - &partition { name: partition, in: query, schema: *integer }
        - { name: before, in: query, required: true, description: As `from` of a search., schema: *string }
      responses: { "200": { $ref: "#/components/responses/Trim" }, default: *problem }
    post:
      summary: Delete the records before these offsets
      parameters: [*name]
      requestBody:
        required: true
        content:
          application/json:
            schema: { type: object, required: [before], properties: { before: { type: object, description: By partition., additionalProperties: *integer } } }
      responses: *done
  /broker/options:
    get: { summary: The options of a broker, parameters: [&id { name: id, in: query, required: true, schema: *integer }], responses: { "200": { $ref: "#/components/responses/Options" }, default: *problem } }
    patch:
      summary: Change options of a running broker; null removes one
      parameters: [*id]
      requestBody: &changeOptions { required: true, content: { application/json: { schema: *optionChanges } } }
      responses: *done
  /options/preview:
    post:
      summary: What a change of the options of a topic, or else of a broker, does that cannot be undone
      requestBody:
        required: true
        content: { application/json: { schema: { allOf: [*optionChanges], properties: { topic: *maybeString } } } }
      responses: { "200": { $ref: "#/components/responses/Questions" }, default: *problem }
  /queues:
    get: { summary: List share groups with their counts, parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Queues" }, default: *problem } }
  /queue:
    get: { summary: The partitions and the dead letters of a queue, parameters: [*name, *page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Queue" }, default: *problem } }
  /queue/options:
    get: { summary: The options of a queue, parameters: [*name], responses: { "200": { $ref: "#/components/responses/Options" }, default: *problem } }
    patch: { summary: Change options of a queue, parameters: [*name], requestBody: *changeOptions, responses: *done }
  /tiers:
    get: { summary: List tiered topics, parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Tiers" }, default: *problem } }
  /backup:
    get: { summary: The state of the backup, responses: { "200": { $ref: "#/components/responses/Backup" }, default: *problem } }
  /records:
    post:
      summary: Produce one record with acks=all
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [topic]
              properties:
                topic: *string
                partition: *maybeInteger
                key: &content { $ref: "#/components/schemas/Content" }
                value: *content
                headers: { type: array, items: { type: array, items: *content, minItems: 2, maxItems: 2 } }
                key_schema: &encodes { type: [string, "null"], description: "A subject or an id. The text is JSON, and is encoded by that schema." }
                value_schema: *encodes
                message: { type: [string, "null"], description: "The Protobuf message of the value, if it is not the first of its schema." }
      responses: { "200": { $ref: "#/components/responses/Produced" }, default: *problem }
  /search:
    post:
      summary: One step of reading or searching. Repeat it with the cursor of the response until that is null
      parameters:
        - &topic { name: topic, in: query, required: true, schema: *string }
        - *partition
        - &from { name: from, in: query, description: "start, end, an offset, -N, or @ and milliseconds since 1970. Without it, a search goes from the newest matches back, and a download has the newest `limit`; a count, and a download without a limit, read all.", schema: *string }
        - &where { name: filter, in: query, description: Words or an expression of docs/search.md., schema: *string }
        - &countBy { name: count_by, in: query, description: "An expression. Matches are counted by its value, and not returned.", schema: *string }
        - &uncommitted { name: uncommitted, in: query, description: Also the records of open and aborted transactions., schema: &boolean { type: boolean } }
        - &decode { name: decode, in: query, description: "Keys and values with a schema, integers and the records of internal topics are filtered and returned as JSON, too.", schema: *boolean }
        - { name: follow, in: query, description: The search has no end., schema: *boolean }
        - { name: skip_ahead, in: query, description: "With follow: if more than `limit` records are new, only the newest matches are returned.", schema: *boolean }
        - { name: limit, in: query, description: "The most records of this step. Without page_size, the search then goes on while records remain.", schema: { type: integer, minimum: 1, maximum: 1000, default: 100 } }
        - { name: page_size, in: query, description: "The search ends after so many of the newest matches, and gives `older`. Without it and without limit, it ends after 100. It excludes from, count_by and follow.", schema: { type: integer, minimum: 1, maximum: 1000 } }
        - { name: field_bytes, in: query, description: "Keys, values and headers are cut after so many bytes.", schema: { type: integer, maximum: 1048576, default: 2048 } }
      requestBody:
        required: true
        content: { application/json: { schema: { type: object, properties: { cursor: { $ref: "#/components/schemas/Cursor" } } } } }
      responses: { "200": { $ref: "#/components/responses/Step" }, default: *problem }
  /export:
    get:
      summary: All results of a search, with whole records. If it fails on the way, the connection breaks
      parameters:
        - *topic
        - *partition
        - *from
        - *where
        - *countBy
        - *uncommitted
        - *decode
        - { name: limit, in: query, description: The most records., schema: *integer }
        - { name: format, in: query, required: true, schema: { enum: [jsonl, csv] } }
      responses:
        "200":
          description: A file. Its name has `.partial` if it is known to leave out records, as behind an open transaction
          headers: { Ottla-Warning: { description: "What it leaves out, as far as that is known at its first record.", schema: *string } }
          content: { application/jsonl: { schema: *string }, text/csv: { schema: *string } }
        default: *problem
  /groups:
    get: { summary: List groups with their lag, parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Groups" }, default: *problem } }
  /group:
    get: { summary: The offsets and the lag of a group, parameters: [*name, *page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Group" }, default: *problem } }
    delete: { summary: Delete a group without members, parameters: [*name], responses: *done }
  /group/members:
    get: { summary: The members of a group, parameters: [*name, *page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Members" }, default: *problem } }
  /group/preview:
    post:
      summary: What a reset would do
      requestBody: &reset
        required: true
        content:
          application/json:
            schema: { type: object, required: [group, to], properties: { group: *string, topic: *maybeString, partition: *maybeInteger, to: { type: string, description: As `from` of a search. } } }
      responses: &moved { "200": { $ref: "#/components/responses/Reset" }, default: *problem }
  /group/reset:
    post: { summary: Reset the offsets of a group without members, requestBody: *reset, responses: *moved }
  /clients:
    get:
      summary: The clients of all brokers, the busiest first. It needs Describe on the cluster
      parameters:
        - { name: topic, in: query, description: "Only clients that write or read this topic, or were last refused it.", schema: *string }
        - *page
        - *filter
        - *sort
      responses: { "200": { $ref: "#/components/responses/Clients" }, default: *problem }
  /schemas:
    get: { summary: List the subjects of the schema registry, parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Subjects" }, default: *problem } }
  /schema:
    get:
      summary: One version of a subject, and how it differs from another
      parameters:
        - *name
        - { name: version, in: query, description: The latest by default., schema: *integer }
        - { name: against, in: query, description: The version before it by default., schema: *integer }
      responses: { "200": { $ref: "#/components/responses/Subject" }, default: *problem }
  /schema/check:
    post:
      summary: Whether a schema would be accepted. It has the format and the references of the latest version, and is not registered
      requestBody:
        required: true
        content: { application/json: { schema: { type: object, required: [name, schema], properties: { name: *string, schema: *string } } } }
      responses: { "200": { $ref: "#/components/responses/SchemaReview" }, default: *problem }
  /transactions:
    get: { summary: "Transactions: hanging ones first, then open ones", parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Transactions" }, default: *problem } }
  /users:
    get: { summary: List SCRAM users, parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Users" }, default: *problem } }
    put:
      summary: Add a user, or change its password
      requestBody:
        required: true
        content: { application/json: { schema: { type: object, required: [name, password], properties: { name: *string, password: *string } } } }
      responses: *done
    delete: { summary: Delete a user, parameters: [*name], responses: *done }
  /acls:
    get: { summary: List ACLs, parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Acls" }, default: *problem } }
    post:
      summary: Add an ACL
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/Acl" } } } }
      responses: *done
    delete:
      summary: Delete an ACL
      parameters: [{ name: acl, in: query, required: true, style: form, explode: true, schema: { $ref: "#/components/schemas/Acl" } }]
      responses: *done
  /quotas:
    get: { summary: List quotas, parameters: [*page, *filter, *sort], responses: { "200": { $ref: "#/components/responses/Quotas" }, default: *problem } }
    put:
      summary: Set a quota; the value null removes it
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/Quota" } } } }
      responses: *done
components:
  securitySchemes:
    cookie: { type: apiKey, in: cookie, name: ottla-8092, description: The number is the port of the listener. }
  schemas:
    Page:
      type: object
      required: [page, pages, total, warnings]
      properties:
        page: *integer
        pages: *integer
        total: *integer
        warnings: &warnings { type: array, items: *string, description: "What the response lacks, such as a broker that does not answer." }
    Cursor: { type: [object, "null"], additionalProperties: true, description: Opaque. }
    Content: { oneOf: [*maybeString, { type: object, required: [base64], properties: { base64: *string } }] }
    Field:
      type: [object, "null"]
      description: The first bytes, as text if they are UTF-8. `size` is that of all.
      required: [size]
      properties: { size: *integer, text: *string, base64: *string }
    Record:
      type: object
      required: [partition, offset, timestamp_ms, key, value, headers, header_count, transaction]
      properties:
        partition: *integer
        offset: *integer
        timestamp_ms: *integer
        key: &field { $ref: "#/components/schemas/Field" }
        value: *field
        headers: { type: array, items: { type: object, required: [name, value], properties: { name: *field, value: *field } } }
        header_count: *integer
        transaction: { enum: [aborted, pending, null], description: "`pending`: its transaction is open, or behind one that is." }
        decoded_key: &decoded { $ref: "#/components/schemas/Decoded" }
        decoded_value: *decoded
    Decoded:
      type: object
      description: The first bytes of the JSON. `size` is that of all.
      required: [origin, size, text]
      properties: { origin: *string, size: *integer, text: *string }
    Difference:
      type: array
      items: { type: object, required: [change, text], properties: { change: { enum: [same, removed, added] }, text: *string } }
    Places:
      type: array
      items: { type: object, required: [topic, partitions], properties: { topic: *string, partitions: &integers { type: array, items: *integer } } }
    GroupRow:
      type: object
      required: [name, kind, state, coordinator, members, topics, lag]
      properties:
        name: *string
        kind: *string
        state: *string
        coordinator: *integer
        members: *maybeInteger
        topics: &strings { type: array, items: *string }
        lag: *maybeInteger
    TopicRow:
      description: The size is that of one copy. `records` counts offsets, and `written` is the sum of the end offsets.
      type: object
      required: [name, is_internal, partitions, replication_factor, under_replicated, offline, size_bytes, records, written]
      properties:
        name: *string
        is_internal: *boolean
        partitions: *integer
        replication_factor: *integer
        under_replicated: *integer
        offline: *integer
        size_bytes: *maybeInteger
        records: *maybeInteger
        written: *maybeInteger
    RestorePoint:
      type: object
      required: [number, time_ms, stale_partitions, offsets]
      properties: { number: *integer, time_ms: *integer, stale_partitions: *integer, offsets: *integer }
    Acl:
      type: object
      required: [principal, host, permission, operation, resource_type, pattern_type, resource_name]
      properties: { principal: *string, host: *string, permission: *string, operation: *string, resource_type: *string, pattern_type: *string, resource_name: *string }
    Quota:
      type: object
      required: [entity, key, value]
      properties:
        entity: { type: object, description: "By user, client-id or ip. null is the default.", additionalProperties: *maybeString }
        key: *string
        value: { type: [number, "null"] }
  responses:
    Problem:
      description: One line for the user. 401 without a login, 403 without a right, 409 for a conflict or a result that is too large, 429 above a limit, 503 while a node is away
      content: { application/json: { schema: { type: object, required: [error], properties: { error: *string } } } }
    Done: { description: Done, content: { application/json: { schema: { type: object } } } }
    Session:
      description: "`node` is null until the user has logged in"
      content:
        application/json:
          schema:
            type: object
            required: [needs_login, takes_passwords, takes_tokens, node]
            properties:
              needs_login: *boolean
              takes_passwords: *boolean
              takes_tokens: *boolean
              node:
                type: [object, "null"]
                required: [user, cluster_id, node_id, version, is_current, is_read_only]
                properties: { user: *string, cluster_id: *string, node_id: *integer, version: *string, is_current: *boolean, is_read_only: *boolean }
    Rights:
      description: "`alter_access` is for users and ACLs"
      content:
        application/json:
          schema:
            type: object
            required: [produce, add_partitions, delete_records, delete_topic, reset_group, delete_group, alter_access, alter_quotas]
            properties:
              produce: *boolean
              add_partitions: *boolean
              delete_records: *boolean
              delete_topic: *boolean
              reset_group: *boolean
              delete_group: *boolean
              alter_access: *boolean
              alter_quotas: *boolean
    Overview:
      description: Of the topics that the user may see. `warnings` say what was not checked
      content:
        application/json:
          schema:
            type: object
            required: [problems, writes_fail, warnings, brokers, brokers_up, topics, partitions, internal_topics, internal_partitions, under_replicated, offline, troubles, disks]
            properties:
              problems: *strings
              writes_fail: { type: boolean, description: "All disks are full, or those of a broker that leads partitions." }
              warnings: *warnings
              brokers: *integer
              brokers_up: *integer
              topics: *integer
              partitions: *integer
              internal_topics: *integer
              internal_partitions: *integer
              under_replicated: *integer
              offline: *integer
              troubles:
                type: array
                items:
                  type: object
                  required: [problem, count, broker, detail, remedy]
                  properties: { problem: *string, count: *integer, broker: *maybeInteger, detail: *string, remedy: *string }
              disks:
                type: array
                items:
                  type: object
                  required: [broker, path, total_bytes, free_bytes]
                  properties: { broker: *integer, path: *string, total_bytes: *maybeInteger, free_bytes: *maybeInteger }
    Lag:
      description: The sum, and at most five groups
      content:
        application/json:
          schema:
            type: object
            required: [groups, lag, warnings, slowest]
            properties: { groups: *integer, lag: *maybeInteger, warnings: *warnings, slowest: { type: array, items: { $ref: "#/components/schemas/GroupRow" } } }
    Traffic:
      description: Rates a second; the newest is last
      content:
        application/json:
          schema:
            type: object
            required: [interval_ms, samples, warnings]
            properties:
              interval_ms: *integer
              warnings: *warnings
              samples:
                type: array
                items: { type: object, required: [records_in, bytes_in, bytes_out], properties: { records_in: *integer, bytes_in: *integer, bytes_out: *integer } }
    Brokers:
      description: Disks and the quorum need Describe on the cluster
      content:
        application/json:
          schema:
            type: object
            required: [brokers, quorum, warnings]
            properties:
              warnings: *warnings
              brokers:
                type: array
                items:
                  type: object
                  required: [id, address, rack, is_up, leaders, replicas, disks]
                  properties:
                    id: *integer
                    address: *string
                    rack: *maybeString
                    is_up: *boolean
                    leaders: *integer
                    replicas: *integer
                    disks:
                      type: array
                      items: { type: object, required: [path, total_bytes, free_bytes], properties: { path: *string, total_bytes: *maybeInteger, free_bytes: *maybeInteger } }
              quorum:
                type: [object, "null"]
                required: [epoch, high_watermark, replicas]
                properties:
                  epoch: *integer
                  high_watermark: *integer
                  replicas:
                    type: array
                    items:
                      type: object
                      required: [id, role, lag, is_up]
                      properties: { id: *integer, role: { enum: [leader, follower, observer] }, lag: *maybeInteger, is_up: *boolean }
    Reassignments:
      description: A page
      content:
        application/json:
          schema:
            allOf: &paged [{ $ref: "#/components/schemas/Page" }]
            type: object
            required: [items]
            properties:
              items:
                type: array
                items:
                  type: object
                  required: [topic, partition, replicas, adding, removing, copied_bytes, total_bytes]
                  properties: { topic: *string, partition: *integer, replicas: *integers, adding: *integers, removing: *integers, copied_bytes: *integer, total_bytes: *integer }
    Topics:
      description: A page
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties: { items: { type: array, items: { $ref: "#/components/schemas/TopicRow" } } }
    Topic: { description: As in the list, content: { application/json: { schema: { $ref: "#/components/schemas/TopicRow" } } } }
    Trim:
      description: The present and the new start of each partition that would change
      content:
        application/json:
          schema:
            type: object
            required: [items]
            properties:
              items:
                type: array
                items:
                  type: object
                  required: [partition, from, to]
                  properties: { partition: *integer, from: *integer, to: *integer }
    Partitions:
      description: A page
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties:
              items:
                type: array
                items:
                  type: object
                  required: [partition, leader, replicas, isr, is_under_replicated, start, end, size_bytes]
                  properties: { partition: *integer, leader: *maybeInteger, replicas: *integers, isr: *integers, is_under_replicated: *boolean, start: *maybeInteger, end: *maybeInteger, size_bytes: *maybeInteger }
    Options:
      description: Those that are set on the resource itself come first
      content:
        application/json:
          schema:
            type: object
            required: [options]
            properties:
              options:
                type: array
                items:
                  type: object
                  required: [name, value, source, is_set, is_read_only, is_sensitive, help]
                  properties:
                    name: *string
                    value: *maybeString
                    source: *string
                    is_set: *boolean
                    is_read_only: *boolean
                    is_sensitive: *boolean
                    help: *string
    Questions:
      description: One for each such effect
      content: { application/json: { schema: { type: object, required: [questions], properties: { questions: *strings } } } }
    Produced:
      description: Where the record is
      content: { application/json: { schema: { type: object, required: [partition, offset], properties: { partition: *integer, offset: *integer } } } }
    Step:
      description: What this step has found; add counts and totals up. `advanced` and `remaining` are offsets
      content:
        application/json:
          schema:
            type: object
            required: [records, counts, totals, advanced, remaining, passed_over, held_back, is_idle, is_text_search, warnings, omissions, cursor, older]
            properties:
              records: { type: array, items: { $ref: "#/components/schemas/Record" } }
              counts: { type: array, items: { type: object, required: [value, count], properties: { value: *string, count: *integer } } }
              totals:
                type: object
                required: [read, read_bytes, matched, skipped, not_json, skip_reason, type_mismatch, has_met_types]
                description: A type mismatch holds for the whole search unless some step has met the types.
                properties: { read: *integer, read_bytes: *integer, matched: *integer, skipped: *integer, not_json: *integer, skip_reason: *maybeString, type_mismatch: *maybeString, has_met_types: *boolean }
              advanced: *integer
              remaining: *integer
              passed_over: { type: integer, description: The offsets that skip_ahead has left out. }
              held_back: { type: integer, description: "The offsets behind open transactions: in the first step, and with skip_ahead." }
              is_idle: { type: boolean, description: "Nothing could be read, so pause before the next step." }
              is_text_search: *boolean
              older: { $ref: "#/components/schemas/Cursor", description: "In the last step of the newest records: the cursor of the page before them." }
              warnings: *warnings
              omissions: { type: array, items: *string, description: "Those warnings that hold for the whole search, and not only for this step." }
              cursor: { $ref: "#/components/schemas/Cursor" }
    Groups:
      description: A page. The lag is null where it is unknown
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties: { items: { type: array, items: { $ref: "#/components/schemas/GroupRow" } } }
    Group:
      description: "`lag_ms` is the age of the batch with the first unread record"
      content:
        application/json:
          schema:
            type: object
            required: [kind, state, coordinator, members, lag, topics, partitions]
            properties:
              kind: *string
              state: *string
              coordinator: *integer
              members: *integer
              lag: *maybeInteger
              topics: *strings
              partitions:
                allOf: *paged
                type: object
                required: [items]
                properties:
                  items:
                    type: array
                    items:
                      type: object
                      required: [topic, partition, committed, end, lag, lag_ms, client_id]
                      properties: { topic: *string, partition: *integer, committed: *maybeInteger, end: *maybeInteger, lag: *maybeInteger, lag_ms: *maybeInteger, client_id: *maybeString }
    Members:
      description: A page. Only members of streams groups have tasks
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties:
              items:
                type: array
                items:
                  type: object
                  required: [id, instance_id, client_id, host, assignment, tasks]
                  properties:
                    id: *string
                    instance_id: *maybeString
                    client_id: *string
                    host: *string
                    assignment: &places { $ref: "#/components/schemas/Places" }
                    tasks:
                      type: array
                      items:
                        type: object
                        required: [role, subtopology, partitions]
                        properties: { role: { enum: [active, standby, warmup] }, subtopology: *string, partitions: *integers }
    Reset:
      description: The first page of the partitions
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties:
              items:
                type: array
                items:
                  type: object
                  required: [topic, partition, from, to, lag]
                  properties: { topic: *string, partition: *integer, from: *maybeInteger, to: *integer, lag: *integer }
    Queues:
      description: A page, with the counts of `ottla queue`
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties:
              items:
                type: array
                items:
                  type: object
                  required: [name, members, topics, waiting, locked, delayed, dead, unwritten, oldest_ms]
                  properties:
                    name: *string
                    members: *maybeInteger
                    topics: *strings
                    waiting: *maybeInteger
                    locked: *maybeInteger
                    delayed: *maybeInteger
                    dead: *maybeInteger
                    unwritten: *maybeInteger
                    oldest_ms: *maybeInteger
    Queue:
      description: With the newest 50 dead letters that are not sent back
      content:
        application/json:
          schema:
            type: object
            required: [name, members, topics, warnings, waiting, locked, delayed, dead, unwritten, oldest_ms, partitions, letters]
            properties:
              name: *string
              members: *integer
              topics: *strings
              warnings: *warnings
              waiting: *maybeInteger
              locked: *maybeInteger
              delayed: *maybeInteger
              dead: *maybeInteger
              unwritten: *maybeInteger
              oldest_ms: *maybeInteger
              partitions:
                allOf: *paged
                type: object
                required: [items]
                properties:
                  items:
                    type: array
                    items:
                      type: object
                      required: [topic, partition, waiting, locked, delayed, dead, unwritten, oldest_ms]
                      properties:
                        topic: *string
                        partition: *integer
                        waiting: *maybeInteger
                        locked: *maybeInteger
                        delayed: *maybeInteger
                        dead: *maybeInteger
                        unwritten: *maybeInteger
                        oldest_ms: *maybeInteger
              letters:
                type: [object, "null"]
                required: [topic, is_complete, newest]
                properties:
                  topic: *maybeString
                  is_complete: *boolean
                  newest:
                    type: array
                    items:
                      type: object
                      required: [partition, offset, timestamp_ms, origin_topic, origin_partition, origin_offset, attempts, reason]
                      properties:
                        partition: *integer
                        offset: *integer
                        timestamp_ms: *integer
                        origin_topic: *string
                        origin_partition: *integer
                        origin_offset: *integer
                        attempts: *maybeInteger
                        reason: *maybeString
    Tiers:
      description: A page. Waiting segments are closed and not uploaded; retired ones wait for their deletion. The sums lack the unknown partitions
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties:
              items:
                type: array
                items:
                  type: object
                  required: [name, local_bytes, stored_bytes, stored_segments, waiting_bytes, waiting_segments, retired_bytes, retired_segments, unknown_partitions]
                  properties:
                    name: *string
                    local_bytes: *maybeInteger
                    stored_bytes: *integer
                    stored_segments: *integer
                    waiting_bytes: *integer
                    waiting_segments: *integer
                    retired_bytes: *integer
                    retired_segments: *integer
                    unknown_partitions: *integer
    Backup:
      description: With the newest ten points. The age is that of the last complete one
      content:
        application/json:
          schema:
            type: object
            required: [is_enabled, is_behind, age_ms, url, interval_ms, retention_ms, warnings, oldest, points]
            properties:
              is_enabled: *boolean
              is_behind: *boolean
              age_ms: *maybeInteger
              url: *maybeString
              interval_ms: *integer
              retention_ms: *integer
              warnings: *warnings
              oldest: { oneOf: [{ $ref: "#/components/schemas/RestorePoint" }, { type: "null" }] }
              points: { type: array, items: { $ref: "#/components/schemas/RestorePoint" } }
    Subjects:
      description: A page
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties: { items: { type: array, items: { type: object, required: [name], properties: { name: *string } } } }
    Subject:
      description: "`versions` are those that are not deleted. The first one has no `against`"
      content:
        application/json:
          schema:
            type: object
            required: [versions, level, shown, against, difference]
            properties:
              versions: *integers
              level: *string
              shown:
                type: object
                required: [subject, version, id, format, references, schema]
                properties:
                  subject: *string
                  version: *integer
                  id: *integer
                  format: { enum: [AVRO, PROTOBUF, JSON] }
                  references: { type: array, items: { type: object, required: [name, subject, version], properties: { name: *string, subject: *string, version: *integer } } }
                  schema: *string
              against: *maybeInteger
              difference: &difference { $ref: "#/components/schemas/Difference" }
    SchemaReview:
      description: "`messages` say why it is not compatible. `warnings` are accepted changes that alter the meaning of values"
      content:
        application/json:
          schema:
            type: object
            required: [is_compatible, messages, warnings, latest_version, difference]
            properties: { is_compatible: *boolean, messages: *strings, warnings: *strings, latest_version: *maybeInteger, difference: *difference }
    Clients:
      description: A page. docs/connections.md explains the fields
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items, notes]
            properties:
              notes: { type: array, items: *string, description: "Since when the brokers remember, and what is left out on purpose." }
              items:
                type: array
                items:
                  type: object
                  required: [client_id, user, address, software, connections, listeners, writes, reads, groups, has_hidden_topics, is_truncated, is_node, in_bytes_per_second, out_bytes_per_second, in_bytes, out_bytes, idle_ms, is_throttled, last_refusal, trouble]
                  properties:
                    client_id: *string
                    user: *string
                    address: *string
                    software: *strings
                    connections: *integer
                    listeners: *strings
                    writes: *strings
                    reads: *strings
                    groups: *strings
                    has_hidden_topics: *boolean
                    is_truncated: *boolean
                    is_node: *boolean
                    in_bytes_per_second: *integer
                    out_bytes_per_second: *integer
                    in_bytes: *integer
                    out_bytes: *integer
                    idle_ms: *integer
                    is_throttled: *boolean
                    trouble: *maybeString
                    last_refusal:
                      type: [object, "null"]
                      required: [age_ms, request, error, resource_type, resource, partition, message]
                      properties: { age_ms: *integer, request: *maybeString, error: *maybeString, resource_type: *maybeString, resource: *maybeString, partition: *maybeInteger, message: *maybeString }
    Transactions:
      description: A page. A hanging transaction has an offset, and no id
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties:
              items:
                type: array
                items:
                  type: object
                  required: [id, state, producer_id, age_ms, topics, offset]
                  properties: { id: *maybeString, state: *string, producer_id: *integer, age_ms: *maybeInteger, topics: *places, offset: *maybeInteger }
    Users:
      description: A page
      content:
        application/json:
          schema:
            allOf: *paged
            type: object
            required: [items]
            properties: { items: { type: array, items: { type: object, required: [name, mechanisms], properties: { name: *string, mechanisms: *strings } } } }
    Acls:
      description: A page
      content:
        application/json:
          schema: { allOf: *paged, type: object, required: [items], properties: { items: { type: array, items: { $ref: "#/components/schemas/Acl" } } } }
    Quotas:
      description: A page
      content:
        application/json:
          schema: { allOf: *paged, type: object, required: [items], properties: { items: { type: array, items: { $ref: "#/components/schemas/Quota" } } } }
