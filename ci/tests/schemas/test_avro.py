"""The registry prints, normalises and compares generated Avro schemas as Confluent's Java client does, but refuses changes that alter values."""

from . import avro_oracle


def test_generated_pairs_get_the_texts_and_verdicts_of_java(java, registry):
    pairs = avro_oracle.generate(range(300)) | avro_oracle.logical_pairs()
    answers = avro_oracle.java_answers(list(pairs.values()))

    # None is a pair with an invalid schema.
    assert {answer.get("backward") for answer in answers} == {True, False, None}
    assert any(avro_oracle.is_refused_only_by_registry(answer, "backward") for answer in answers)
    differences = list(avro_oracle.differences(pairs, answers, avro_oracle.Rest(registry.call)))
    assert not differences, "\n".join(differences[:5])
