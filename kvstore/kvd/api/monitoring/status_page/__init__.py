"""The status page of a node, and the JSON that it shows.

    page.html ──every second──► /status.json
                                   │
             overview ◄────────────┤ the same for all viewers, computed once a second at most
             hot_keys ◄────────────┘ the names of keys, only for viewers who may see them

Unless someone has the page open, the node only records one point of the graphs each second.
"""
