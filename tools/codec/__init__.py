"""Generates `chronik/_kafka/protocol/_generated` and `api_table.py` from Kafka's message definitions. Run `python -m tools.codec [--check]`.

The names of the files in `broker/handlers` say what is generated.
`kafka_json.py` and `kio_source.py` read definitions into the classes of `schema.py`; `additions.py` has newer ones. `decoder.py`, `encoder.py`
and `module.py` write Python. `catalogue.py` combines them. Needs the development dependencies kafka-python and kio; the generated code needs neither.
"""
