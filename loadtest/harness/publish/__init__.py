"""`loadtest/run publish`, which writes the tables and charts of docs/reference/benchmarks.md.

Each module uses only those above it.

    markdown   numbers and tables as text
    charts     bars and lines in SVG
    of_values  the tables about values, made from the figures of measurements
    of_sql     the tables about databases
    of_faults  the tables about faults, moves and large clusters
    overview   the chart of all comparisons with other systems
    sections   which commands each section runs, and in which order
    page       the saved results, and the page between its markers
    command    runs the sections that are due
"""
