// Names in the text of a query.

/** Always, because a name such as order is a keyword. */
export const quoted = (name: string) => `"${name.replaceAll('"', '""')}"`;

export const firstRows = (topic: string) => `from ${quoted(topic)} limit 100`;
