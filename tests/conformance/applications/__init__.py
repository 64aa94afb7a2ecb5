"""Other projects' applications on real nodes: the recipes of docs/guides/works-with.md, and Flink's use of transactional ids."""
