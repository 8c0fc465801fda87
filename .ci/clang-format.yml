# The format of C, C++ and Java, which .ci/lint checks.
BasedOnStyle: LLVM
ColumnLimit: 120
IndentWidth: 4
AlignTrailingComments: {Kind: Leave}
AllowShortIfStatementsOnASingleLine: WithoutElse
AllowShortLoopsOnASingleLine: true
AllowShortFunctionsOnASingleLine: Empty
AllowShortEnumsOnASingleLine: false
BreakStringLiterals: false
IndentCaseLabels: true
SortIncludes: Never
---
Language: C
---
Language: Cpp
---
Language: Java
AlignAfterOpenBracket: false
AlignOperands: DontAlign
BreakBeforeBinaryOperators: NonAssignment
ContinuationIndentWidth: 8
SpaceAfterCStyleCast: true
SpaceBeforeCpp11BracedList: true
